//! The place of a stored task in a network.

use std::collections::BTreeMap;

use prost::{
    DecodeError, Message,
    bytes::{Buf, BufMut},
    encoding::{DecodeContext, WireType, message, string},
};
use skep_proto::{
    Shared,
    v1::{self, Network},
};

/// Has the bytes of a [`v1::NetworkAttachment`]. Only the addresses differ between the tasks of a service.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Attachment {
    /// The network as it was when the task got its addresses.
    pub network: Option<Shared<Network>>,
    /// The addresses of the task, such as `10.0.1.5/24`.
    pub addresses: Vec<String>,
    /// The aliases and the options of the driver, unless there are none.
    rest: Option<Shared<v1::NetworkAttachment>>,
}

impl Attachment {
    /// Creates an attachment to `network` with the aliases and options of `config`.
    pub fn new(
        network: &Network,
        addresses: Vec<String>,
        config: &v1::NetworkAttachmentConfig,
    ) -> Self {
        Self {
            network: Some(Shared::pooled(network)),
            addresses,
            rest: rest(
                config.aliases.clone(),
                config.driver_attachment_opts.clone(),
            ),
        }
    }

    /// Returns the ID of the network.
    pub fn network_id(&self) -> &str {
        self.network.as_ref().map_or("", |network| &network.id)
    }

    /// See [`crate::Task::share`].
    pub(crate) fn share(&mut self) {
        self.network.iter_mut().for_each(Shared::pool);
        self.addresses.shrink_to_fit();
        self.rest.iter_mut().for_each(Shared::pool);
    }
}

fn rest(
    aliases: Vec<String>,
    driver_attachment_opts: BTreeMap<String, String>,
) -> Option<Shared<v1::NetworkAttachment>> {
    let rest = v1::NetworkAttachment {
        aliases,
        driver_attachment_opts,
        ..Default::default()
    };
    (rest.encoded_len() > 0).then(|| rest.into())
}

impl Message for Attachment {
    fn encode_raw(&self, buf: &mut impl BufMut) {
        if let Some(network) = &self.network {
            message::encode(1, network, buf);
        }
        string::encode_repeated(2, &self.addresses, buf);
        if let Some(rest) = &self.rest {
            rest.encode_raw(buf);
        }
    }

    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buf: &mut impl Buf,
        ctx: DecodeContext,
    ) -> Result<(), DecodeError> {
        match tag {
            1 => message::merge(wire_type, self.network.get_or_insert_default(), buf, ctx),
            2 => string::merge_repeated(wire_type, &mut self.addresses, buf, ctx),
            3 | 4 => {
                let rest = self.rest.get_or_insert_default();
                rest.merge_field(tag, wire_type, buf, ctx)
            }
            _ => prost::encoding::skip_field(wire_type, tag, buf, ctx),
        }
    }

    fn encoded_len(&self) -> usize {
        let network = self.network.as_ref();
        network.map_or(0, |it| message::encoded_len(1, it))
            + string::encoded_len_repeated(2, &self.addresses)
            + self.rest.as_ref().map_or(0, Message::encoded_len)
    }

    fn clear(&mut self) {
        *self = Self::default();
    }
}

impl From<v1::NetworkAttachment> for Attachment {
    fn from(attachment: v1::NetworkAttachment) -> Self {
        Self {
            network: attachment.network.map(Shared::from),
            addresses: attachment.addresses,
            rest: rest(attachment.aliases, attachment.driver_attachment_opts),
        }
    }
}

impl From<Attachment> for v1::NetworkAttachment {
    fn from(attachment: Attachment) -> Self {
        let rest = attachment.rest.as_deref().cloned().unwrap_or_default();
        Self {
            network: attachment.network.as_deref().cloned(),
            addresses: attachment.addresses,
            aliases: rest.aliases,
            driver_attachment_opts: rest.driver_attachment_opts,
        }
    }
}
