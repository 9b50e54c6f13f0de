//! The planted bugs, each of which must break a rule. They are in a node's answers, never in the product.

use skep_proto::skep::{StandbyCall, VolumeContent, node_call::Call, standby_call::Step};
use skep_proto_internal::reply::Reply;
use skep_volumes::{Calls, Session as _};
use tonic::Status;

use super::{
    disk::{self, GROUP, Place},
    link::Link,
};
use crate::Mutation;

/// Answers a call, correctly unless the run has a mutation.
pub(super) async fn answer(
    link: &Link,
    calls: &Calls<Link>,
    call: Call,
    reply: &mut Reply,
) -> Result<(), Status> {
    let discard = |transfer_id| link.download(transfer_id, |_| Ok(()));
    let has_point = || {
        disk::scan()
            .iter()
            .any(|found| matches!(found.place, Place::Standby { .. }))
    };
    match (link.node.mutation, call) {
        (Some(Mutation::CopyEarly), Call::StageVolume(call))
            if call.content() == VolumeContent::LastChanges =>
        {
            discard(call.transfer_id).await
        }
        (
            Some(mutation),
            Call::Standby(StandbyCall {
                step: Some(Step::Store(pipe)),
                ..
            }),
        ) if (mutation == Mutation::PromoteOldPoint
            || mutation == Mutation::SkipVolume && pipe.volume == GROUP[1])
            && has_point() =>
        {
            discard(pipe.transfer_id).await
        }
        (
            Some(Mutation::KeepPoint),
            Call::Standby(StandbyCall {
                step: Some(Step::RemovePoint(_)),
                ..
            }),
        ) => Ok(()),
        (mutation, call) => {
            calls.answer(call, reply).await?;
            reply
                .reports
                .standby
                .take_if(|_| mutation == Some(Mutation::HideReports));
            Ok(())
        }
    }
}
