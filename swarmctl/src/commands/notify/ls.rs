//! `swarmctl notify ls`.

use clap::Args;
use serde_json::json;
use skep_client::{Client, notify};
use skep_model::notify::Format as MessageFormat;

use super::mute;
use crate::{
    Error,
    commands::Session,
    output::{Format, Table, ago},
};

/// List the receivers, and what is muted
#[derive(Debug, Args)]
pub(crate) struct Ls {}

impl Ls {
    pub(super) async fn run(self, session: &mut Session<'_>, client: &Client) -> Result<(), Error> {
        let mut table = Table::new(["NAME", "KIND", "LAST MESSAGE", "OPEN", "ERROR"]);
        for state in notify::receivers(client).await? {
            let kind = MessageFormat::of(&state.receiver)
                .map_or("unknown".to_owned(), MessageFormat::name);
            let delivery = state.delivery;
            let open = Vec::from_iter(delivery.told.into_keys());
            if session.format == Format::Json {
                let line = json!({
                    "name": state.name, "kind": kind, "sentAt": delivery.sent_at.map(|time| time.to_string()),
                    "open": open, "error": delivery.error,
                });
                writeln!(session.io.out, "{line}")?;
            }
            let sent = delivery
                .sent_at
                .and_then(|time| ago(&time, jiff::Timestamp::now()));
            table.row([
                state.name,
                kind,
                sent.unwrap_or_default(),
                open.join(", "),
                delivery.error,
            ]);
        }
        if session.format != Format::Json {
            session.print_table(&table)?;
        }
        session.print_note(mute::describe(&notify::settings(client).await?))
    }
}
