//! Sends one letter, and records that.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::SystemTime,
};

use prost::Message as _;
use reqwest::Url;
use skep_client::{Client, resources};
use skep_model::notify::Format;
use skep_proto::skep::{DeliveryRecord, Receiver, receiver::Kind};
use tokio::task::spawn_blocking;
use tracing::{debug, info, warn};

use crate::{
    courier::{self, Failure},
    letter::{Letter, Sender},
    line::{Outcome, Receipt},
    message::News,
    sightings::Told,
};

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
    pub news: News,
    pub sender: Sender,
    pub receipt: Receipt,
    pub outage_file: OutageFile,
}

impl Delivery {
    async fn send(&self) -> Result<(), Failure> {
        let other = |reason: &str| Failure::Other(reason.to_owned());
        let format = Format::of(&self.receiver)
            .ok_or_else(|| other("the leader does not know its kind; upgrade all managers"))?;
        let url = self
            .url
            .as_deref()
            .ok_or_else(|| other("the secret with its URL was removed; add the receiver again"))?;
        let url =
            Url::parse(url).map_err(|error| other(&format!("its URL is not valid: {error}")))?;
        let letter = |news: &News| Letter::new(news, format, &url, &self.sender);
        match courier::send(&url, letter(&self.news)).await {
            // The same texts would be refused at each attempt, and would block all later news.
            Err(Failure::Refused(status)) if !self.news.is_empty() => {
                warn!(receiver = self.name, %status, "a receiver refused a notification; sending only its IDs");
                courier::send(&url, letter(&self.news.without_texts())).await
            }
            sent => sent,
        }
    }

    pub async fn run(self, client: Client) -> Outcome {
        let (receiver, is_message) = (&self.name, self.receiver.kind() != Kind::Heartbeat);
        let sent = self.send().await;
        match &sent {
            Ok(()) if is_message => info!(receiver, "sent a notification"),
            Ok(()) => debug!(receiver, "sent a heartbeat"),
            Err(error) => warn!(receiver, %error, "cannot notify a receiver"),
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
                    let error = sent.as_ref().err().map(Failure::to_string);
                    (record.tests, record.error) = (new.tests, error.unwrap_or_default());
                    if sent.is_ok() && is_message {
                        (record.told, record.sent_at) = (new.told, Some(SystemTime::now().into()));
                    }
                    *record != old
                };
                let noted =
                    resources::change_if(&client, &self.receiver.secret_id, None, note).await;
                if let Err(error) = noted {
                    warn!(receiver, %error, "cannot record a notification");
                    return Outcome::Failed;
                }
            }
        }
        match sent {
            Ok(()) => Outcome::Delivered(self.receipt),
            Err(Failure::RateLimited(pause)) => Outcome::RateLimited(pause),
            Err(_) => Outcome::Failed,
        }
    }
}
