//! Reads the leader's checks of domains and published ports. This module is not part of the stable API.

pub use skep_proto_internal::reachability::{
    AddressCheck,
    address_check::{Cause, State},
};
use skep_proto_internal::reachability::{
    ListChecksRequest, reachability_client::ReachabilityClient,
};
use tonic::Code;

use crate::{Client, Error};

/// The problem of a check that has `outdated_seconds`.
pub const OUTDATED: &str = "the proxy has not loaded the latest routes";
/// The remedy for [`OUTDATED`].
pub const OUTDATED_REMEDY: &str = "read the proxy's log (swarmctl service logs skep-https), and restart it: swarmctl service update --force skep-https";

/// Returns the last results for these services, or for all if there are none. An older leader has no results.
///
/// # Errors
/// Fails if the leader does not answer.
pub async fn last(client: &Client, service_ids: Vec<String>) -> Result<Vec<AddressCheck>, Error> {
    list(
        client,
        ListChecksRequest {
            service_ids,
            is_fresh: false,
        },
    )
    .await
}

/// Like [`last`], but the leader checks the addresses now. That can take half a minute.
///
/// # Errors
/// Fails if the leader does not answer.
pub async fn fresh(client: &Client, service_ids: Vec<String>) -> Result<Vec<AddressCheck>, Error> {
    list(
        client,
        ListChecksRequest {
            service_ids,
            is_fresh: true,
        },
    )
    .await
}

async fn list(client: &Client, request: ListChecksRequest) -> Result<Vec<AddressCheck>, Error> {
    let mut stub = ReachabilityClient::new(client.channel()).max_decoding_message_size(usize::MAX);
    match stub.list_checks(request).await {
        // An older manager refuses an unknown call of a user as forbidden.
        Err(status) if matches!(status.code(), Code::Unimplemented | Code::PermissionDenied) => {
            Ok(Vec::new())
        }
        reply => Ok(reply?.into_inner().checks),
    }
}

/// Returns a sentence about an address that fails, with its service and the remedy.
pub fn advice(check: &AddressCheck) -> String {
    format!("{}: {}; {}", check.service, describe(check), check.remedy)
}

/// Returns a sentence about an address that fails, without the name of its service.
pub fn describe(check: &AddressCheck) -> String {
    let verb = if check.is_partial {
        "fails in some tasks"
    } else {
        "fails"
    };
    format!("{} {verb}: {}", check.address, check.problem)
}
