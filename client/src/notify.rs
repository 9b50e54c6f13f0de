//! Reads the receivers of notifications, and what they have got.

use std::collections::BTreeMap;

use skep_model::notify::SETTINGS;
use skep_proto::skep::{DeliveryRecord, NotifySettings, Receiver};

use crate::{Client, Error, resources};

/// A receiver with its state.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ReceiverState {
    /// The name that the user has given it.
    pub name: String,
    /// Its settings.
    pub receiver: Receiver,
    /// The incidents that the leader has sent to it, and the last error.
    pub delivery: DeliveryRecord,
}

/// Returns the receivers and the mutes.
///
/// # Errors
/// Those of [`resources::get`].
pub async fn settings(client: &Client) -> Result<NotifySettings, Error> {
    Ok(resources::get(client, SETTINGS).await?.unwrap_or_default())
}

/// Returns the receivers, ordered by name.
///
/// # Errors
/// Those of [`resources::list`].
pub async fn receivers(client: &Client) -> Result<Vec<ReceiverState>, Error> {
    let receivers = settings(client).await?.receivers.into_iter();
    let mut deliveries = BTreeMap::from_iter(resources::list(client).await?);
    Ok(Vec::from_iter(receivers.map(|(name, receiver)| {
        ReceiverState {
            delivery: deliveries.remove(&receiver.secret_id).unwrap_or_default(),
            name,
            receiver,
        }
    })))
}
