//! `swarmctl notify add`.

use clap::{Args, ValueEnum};
use skep_client::Client;
use skep_model::{
    node,
    notify::{Format, MAX_RECEIVERS},
};
use skep_proto::{
    id,
    skep::{NotifySettings, Receiver},
    v1::{CreateSecretRequest, ListNodesRequest, NodeRole, SecretSpec},
};
use tonic::transport::Uri;

use super::{change, remove_secret, test};
use crate::{Error, commands::Session};

const MAX_NAME: usize = 32;
const MAX_URL: usize = 2000;

/// Add a receiver for notifications, such as Slack or a webhook, and send it a test
///
/// Its URL is stored as a secret. Without the argument, it is read from the terminal or from standard input, which
/// keeps it out of the history of the shell.
#[derive(Debug, Args)]
pub(crate) struct Add {
    /// The format of the notifications [default: by the URL, for Slack, Discord, Telegram and ntfy.sh]
    #[arg(long, value_enum)]
    kind: Option<Kind>,
    /// Letters, digits, `-` and `_`
    name: String,
    /// With `http` or `https`. It may have `USER:PASSWORD@` before the host
    url: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Kind {
    /// A POST request with the findings as JSON
    Json,
    /// An incoming webhook of Slack
    Slack,
    /// A webhook of Discord
    Discord,
    /// The method `sendMessage` of a Telegram bot, with `chat_id` in the URL
    Telegram,
    /// A topic of ntfy
    Ntfy,
    /// A GET request each minute, for a monitor that notices its absence
    Heartbeat,
}

/// The error does not repeat the text, which is the URL if the name was forgotten.
fn check_name(text: &str) -> Result<(), Error> {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "-_".contains(letter);
    let is_valid = (1..=MAX_NAME).contains(&text.len()) && text.chars().all(is_plain);
    is_valid.then_some(()).ok_or_else(|| {
        Error::Usage(format!(
            "invalid receiver name: a name comes before the URL, with up to {MAX_NAME} \
             letters, digits, `-` and `_`"
        ))
    })
}

/// Checks a URL, and returns the format of its receiver. No error repeats it.
fn format_of(url: &str, chosen: Option<Kind>) -> Result<Format, Error> {
    let is_valid = |uri: &Uri| {
        matches!(uri.scheme_str(), Some("http" | "https"))
            && uri.host().is_some_and(|host| !host.is_empty())
            && url.len() <= MAX_URL
    };
    let refuse = |text: &str| Err(Error::Usage(text.to_owned()));
    let Some(uri) = url.parse::<Uri>().ok().filter(is_valid) else {
        return refuse(&format!(
            "the URL must begin with https:// or http:// and a host, and have no spaces and at most {MAX_URL} \
             characters"
        ));
    };
    match chosen.or_else(|| detect(&uri)) {
        Some(Kind::Json) => Ok(Format::Json),
        Some(Kind::Heartbeat) => Ok(Format::Heartbeat),
        Some(Kind::Slack) => Ok(Format::Slack),
        Some(Kind::Ntfy) => Ok(Format::Ntfy),
        Some(Kind::Discord) => Ok(Format::Discord),
        Some(Kind::Telegram) if is_telegram_chat(&uri) => Ok(Format::Telegram),
        Some(Kind::Telegram) => refuse(
            "the URL for Telegram has the form https://api.telegram.org/botTOKEN/sendMessage?chat_id=CHAT, without \
             `text` and `parse_mode`",
        ),
        None => refuse(
            "cannot detect the notification format from the URL; add --kind json, slack, discord, telegram, ntfy or \
             heartbeat",
        ),
    }
}

fn detect(uri: &Uri) -> Option<Kind> {
    match &*uri.host()?.to_ascii_lowercase() {
        "hooks.slack.com" => Some(Kind::Slack),
        "ntfy.sh" => Some(Kind::Ntfy),
        "api.telegram.org" => Some(Kind::Telegram),
        "discord.com" | "ptb.discord.com" | "canary.discord.com" | "discordapp.com" => {
            uri.path().contains("/webhooks/").then_some(Kind::Discord)
        }
        _ => None,
    }
}

/// Whether a URL sends to a chat, and leaves the text as it is.
fn is_telegram_chat(uri: &Uri) -> bool {
    let has = |name: &str| {
        let pairs = uri.query().unwrap_or_default().split('&');
        pairs
            .filter_map(|pair| pair.split_once('='))
            .any(|(key, value)| key == name && !value.is_empty())
    };
    uri.path().to_ascii_lowercase().ends_with("/sendmessage")
        && has("chat_id")
        && !has("text")
        && !has("parse_mode")
}

impl Add {
    pub(super) async fn run(self, session: &mut Session<'_>, client: &Client) -> Result<(), Error> {
        check_name(&self.name)?;
        let (name, url) = match self.url {
            Some(url) => (self.name, url),
            None => (self.name, session.io.read_secret("URL: ")?),
        };
        let format = format_of(url.trim(), self.kind)?;
        let nodes = client
            .control()
            .list_nodes(ListNodesRequest::default())
            .await?
            .into_inner()
            .nodes;
        let mut managers = nodes.iter().filter(|node| node.role() == NodeRole::Manager);
        if let Some(old) = managers.find(|node| !format.feature().is_on(node)) {
            return Err(Error::Run(format!(
                "the manager {} is a Docker engine or has an older swarmd, and would send nothing to this receiver as the \
                 leader; upgrade or demote it",
                node::name(old)
            )));
        }
        let mut spec = SecretSpec {
            data: url.trim().to_owned().into(),
            ..Default::default()
        };
        spec.annotations_mut().name = format!("skep-notify-{name}-{}", &id::random()[..6]);
        let created = client
            .control()
            .create_secret(CreateSecretRequest { spec: Some(spec) })
            .await?;
        let secret_id = created
            .into_inner()
            .secret
            .ok_or_else(|| Error::answer("no secret"))?
            .id;
        let add = |settings: &mut NotifySettings| {
            let receiver = Receiver {
                kind: format as i32,
                secret_id: secret_id.clone(),
                tests: 0,
            };
            match settings.receivers.insert(name.clone(), receiver) {
                Some(_) => Err(Error::Run(format!(
                    "the receiver {name} exists; `swarmctl notify rm {name}` removes it"
                ))),
                None if settings.receivers.len() > MAX_RECEIVERS => Err(Error::Run(format!(
                    "a cluster has at most {MAX_RECEIVERS} receivers; remove one"
                ))),
                None => Ok(()),
            }
        };
        match change(client, add).await {
            Ok(()) => writeln!(session.io.out, "{name}")?,
            // The receiver may have been stored.
            Err(Error::Client(error)) if error.is_transient() => return Err(error.into()),
            Err(error) => {
                remove_secret(client, secret_id).await?;
                return Err(error);
            }
        }
        test(session, client, &name).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_tells_its_kind_or_is_refused_without_being_repeated() {
        for (url, chosen, format) in [
            ("https://ntfy.sh/hunter2", None, Format::Ntfy),
            ("https://hooks.slack.com/services/x", None, Format::Slack),
            (
                "https://Discord.com/api/webhooks/1/x",
                None,
                Format::Discord,
            ),
            (
                "https://api.telegram.org/bot1:x/sendMessage?chat_id=@a",
                None,
                Format::Telegram,
            ),
            ("http://:tk@[::1]:80/a?b", Some(Kind::Ntfy), Format::Ntfy),
        ] {
            assert_eq!(format_of(url, chosen).unwrap(), format);
        }
        let forgotten = check_name("https://ntfy.sh/hunter2").unwrap_err();
        assert!(!forgotten.to_string().contains("hunter2"));
        let long = format!("https://ntfy.sh/hunter2{}", "x".repeat(MAX_URL));
        for url in [
            "",
            "ntfy.sh/hunter2",
            "file:///hunter2",
            "https://ntfy.sh/hunter2 x",
            "https://a.test/hunter2",
            "https://discord.com/channels/1/hunter2",
            "https://api.telegram.org/bot1:hunter2/sendMessage?chat_id=",
            "https://api.telegram.org/bot1:hunter2/getUpdates?chat_id=1",
            "https://api.telegram.org/bot1:hunter2/sendMessage?chat_id=1&parse_mode=HTML",
            &long,
        ] {
            assert!(
                !format_of(url, None)
                    .unwrap_err()
                    .to_string()
                    .contains("hunter2"),
                "{url}"
            );
        }
    }
}
