//! The records of notifications.

use skep_proto::skep::{DeliveryRecord, NotifySettings, Receiver};

use crate::{
    features::{CHATS, FINDINGS, Feature},
    resource::Kind,
};

/// The name of the only [`NotifySettings`].
pub const SETTINGS: &str = "settings";

/// The largest number of receivers.
pub const MAX_RECEIVERS: usize = 16;

/// The format of a receiver's messages. Its number is stored in [`Receiver::kind`], whose released enum has only the first four.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// A webhook that gets the findings as JSON.
    Json = 0,
    /// An incoming webhook of Slack.
    Slack = 1,
    /// A topic of ntfy.
    Ntfy = 2,
    /// A request each minute, without findings.
    Heartbeat = 3,
    /// A webhook of Discord.
    Discord = 4,
    /// The method `sendMessage` of a Telegram bot.
    Telegram = 5,
}

impl Format {
    /// Returns the format of a receiver. `None` if only a newer version knows it.
    pub fn of(receiver: &Receiver) -> Option<Self> {
        let all = [
            Self::Json,
            Self::Slack,
            Self::Ntfy,
            Self::Heartbeat,
            Self::Discord,
            Self::Telegram,
        ];
        all.into_iter()
            .find(|format| *format as i32 == receiver.kind)
    }

    /// Returns the name in lower case.
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    /// Returns the feature that each manager needs for it. An older one would send JSON instead.
    pub fn feature(self) -> Feature {
        match self {
            Self::Json | Self::Slack | Self::Ntfy | Self::Heartbeat => FINDINGS,
            Self::Discord | Self::Telegram => CHATS,
        }
    }
}

impl Kind for NotifySettings {
    const NAME: &'static str = "skep.notify";
    const VERSION: u32 = 1;
}

impl Kind for DeliveryRecord {
    const NAME: &'static str = "skep.delivery";
    const VERSION: u32 = 1;
}
