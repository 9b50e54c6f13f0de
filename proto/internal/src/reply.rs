//! The service `NodeCalls` as the daemons use it.
//!
//! The released struct [`CallAnswer`] cannot get new fields, although its wire format can.

use bytes::{Buf, BufMut};
use prost::{
    DecodeError, Message,
    encoding::{DecodeContext, WireType},
};
use skep_proto::skep::CallAnswer;

pub use self::generated::{
    node_calls_client::NodeCallsClient,
    node_calls_server::{NodeCalls, NodeCallsServer},
};
use crate::inventory::CallReports;

#[allow(missing_docs, clippy::all)]
mod generated {
    tonic::include_proto!("skep.v1.NodeCalls");
}

/// The lowest field number of [`CallReports`].
const FIRST_REPORT_TAG: u32 = 100;

/// A node's reply to a call. On the wire, it is one message with the fields of both parts.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Reply {
    /// The fields that all versions know.
    pub answer: CallAnswer,
    /// The newer fields.
    pub reports: CallReports,
}

impl From<CallAnswer> for Reply {
    fn from(answer: CallAnswer) -> Self {
        let reports = CallReports::default();
        Self { answer, reports }
    }
}

impl Message for Reply {
    fn encode_raw(&self, buf: &mut impl BufMut) {
        self.answer.encode_raw(buf);
        self.reports.encode_raw(buf);
    }

    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buf: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        match tag < FIRST_REPORT_TAG {
            true => self.answer.merge_field(tag, wire_type, buf, context),
            false => self.reports.merge_field(tag, wire_type, buf, context),
        }
    }

    fn encoded_len(&self) -> usize {
        self.answer.encoded_len() + self.reports.encoded_len()
    }

    fn clear(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_and_new_daemons_read_each_other() {
        let answer = CallAnswer {
            id: "call".into(),
            ..Default::default()
        };
        let mut reply = Reply::from(answer.clone());
        assert_eq!(Reply::decode(&*answer.encode_to_vec()).unwrap(), reply);
        reply.reports.volumes.push(Default::default());
        assert_eq!(Reply::decode(&*reply.encode_to_vec()).unwrap(), reply);
        assert_eq!(CallAnswer::decode(&*reply.encode_to_vec()).unwrap(), answer);
    }
}
