//! Reads the second copies of volumes: their standbys, and the times of their backups.

use skep_model::volume::standby::BACKUPS;
use skep_proto::skep::{
    BackupRecord, ListStandbysRequest, Standby, standbys_client::StandbysClient,
};
use tonic::{Code, transport::Channel};

use crate::{Client, Error, resources};

/// Returns a stub of the service for standbys. Dropping a call cancels its operation.
pub fn stub(client: &Client) -> StandbysClient<Channel> {
    StandbysClient::new(client.channel()).max_decoding_message_size(usize::MAX)
}

/// Returns the standbys of a volume, or all if its name is empty. An older leader has none, and a team sees none.
///
/// # Errors
/// Fails if the leader does not answer.
pub async fn list(client: &Client, volume: &str) -> Result<Vec<Standby>, Error> {
    let volume = volume.to_owned();
    match stub(client)
        .list_standbys(ListStandbysRequest { volume })
        .await
    {
        Err(status) if matches!(status.code(), Code::Unimplemented | Code::PermissionDenied) => {
            Ok(Vec::new())
        }
        reply => Ok(reply?.into_inner().standbys),
    }
}

/// Returns the standby that gets the points of a volume, or else any that has it.
pub fn of<'a>(standbys: &'a [Standby], volume: &str) -> Option<&'a Standby> {
    let own = standbys
        .iter()
        .filter(|standby| standby.volumes.iter().any(|name| name == volume));
    own.min_by_key(|standby| standby.replaced)
}

/// Returns the last backups. It is empty if there were none, or if they cannot be read.
pub async fn backups(client: &Client) -> BackupRecord {
    resources::get(client, BACKUPS)
        .await
        .ok()
        .flatten()
        .unwrap_or_default()
}
