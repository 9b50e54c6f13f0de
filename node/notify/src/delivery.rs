//! Sends one letter, and records that.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::SystemTime,
};

use prost::Message as _;
use skep_client::{Client, resources};
use skep_proto::skep::{DeliveryRecord, Receiver, receiver::Kind};
use tokio::task::spawn_blocking;
use tracing::{debug, info, warn};

use crate::{courier, line::Receipt, message::Letter, sightings::Told};

/// The file with the incidents that a receiver has got during an outage. The manager may restart before their end.
pub(crate) struct OutageFile(PathBuf);

impl OutageFile {
    pub fn of(dir: &Path, receiver: &Receiver) -> Self {
        let mut name = receiver.secret_id.clone();
        name.retain(|letter| letter.is_ascii_alphanumeric());
        Self(dir.join(name))
    }

    /// A file that cannot be read costs one message.
    pub fn read(&self) -> Told {
        let bytes = fs::read(&self.0).unwrap_or_default();
        DeliveryRecord::decode(&*bytes).unwrap_or_default().told
    }

    fn write(&self, told: Told) -> io::Result<()> {
        if told.is_empty() {
            return fs::remove_file(&self.0);
        }
        let record = DeliveryRecord {
            told,
            ..Default::default()
        };
        self.0.parent().map_or(Ok(()), skep_files::create_dir)?;
        skep_files::write(&self.0, &record.encode_to_vec())
    }
}

pub(crate) struct Delivery {
    pub name: String,
    pub receiver: Receiver,
    pub url: Option<String>,
    pub letter: Letter,
    pub receipt: Receipt,
    pub outage_file: OutageFile,
}

impl Delivery {
    /// Returns `None` if the letter must be sent again.
    pub async fn run(self, client: Client) -> Option<Receipt> {
        let (receiver, is_message) = (&self.name, self.receiver.kind() != Kind::Heartbeat);
        let sent = match &self.url {
            Some(url) => courier::send(url, self.letter).await,
            None => Err("the secret with its URL was removed; add the receiver again".to_owned()),
        };
        match &sent {
            Ok(()) if is_message => info!(receiver, "sent a notification"),
            Ok(()) => debug!(receiver, "sent a heartbeat"),
            Err(error) => warn!(receiver, error, "cannot notify a receiver"),
        }
        match self.receipt.clone() {
            Receipt::Outage(told) if sent.is_ok() => {
                // A full disk may be the cause of the outage, and must not repeat the message.
                if let Ok(Err(error)) = spawn_blocking(move || self.outage_file.write(told)).await {
                    warn!(receiver, %error, "cannot record a notification");
                }
            }
            Receipt::Outage(_) => {}
            Receipt::Stored(new) => {
                let note = |record: &mut DeliveryRecord| {
                    let old = record.clone();
                    (record.tests, record.error) =
                        (new.tests, sent.clone().err().unwrap_or_default());
                    if sent.is_ok() && is_message {
                        (record.told, record.sent_at) = (new.told, Some(SystemTime::now().into()));
                    }
                    *record != old
                };
                let noted =
                    resources::change_if(&client, &self.receiver.secret_id, None, note).await;
                noted
                    .inspect_err(|error| warn!(receiver, %error, "cannot record a notification"))
                    .ok()?;
            }
        }
        sent.is_ok().then_some(self.receipt)
    }
}
