//! `swarmctl env ls`.

use clap::Args;
use serde_json::json;
use skep_model::rights::Level;
use skep_stack::variables::{self, Detail};

use super::StackFlags;
use crate::{
    Error,
    commands::Session,
    output::{Format, Table, ago},
};

/// Lists the stored variables of a stack.
#[derive(Debug, Args)]
pub(crate) struct Ls {
    #[command(flatten)]
    stack: StackFlags,
    /// Also show the values. This needs the role deployer
    #[arg(long)]
    values: bool,
}

impl Ls {
    pub(super) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let (stack, client) = (
            self.stack.options()?.name.unwrap_or_default(),
            session.connect().await?,
        );
        let detail = if self.values {
            Detail::Values
        } else {
            Detail::Names
        };
        session.require(
            if self.values {
                Level::Deployer
            } else {
                Level::Viewer
            },
            Some(&stack),
        )?;
        let stored = variables::list(&client, &stack, detail)
            .await?
            .unwrap_or_default();
        if session.format == Format::Json {
            for variable in stored {
                let updated = variable.updated.map(|time| time.to_string());
                let mut line =
                    json!({ "name": variable.name, "file": variable.file, "updatedAt": updated });
                if self.values {
                    line["value"] = variable.value.into();
                }
                writeln!(session.io.out, "{line}")?;
            }
            return Ok(());
        }
        let mut table = Table::new(["NAME", "FILE", "UPDATED"]);
        for variable in &stored {
            let updated = variable
                .updated
                .and_then(|time| ago(&time, jiff::Timestamp::now()));
            table.row([
                variable.name.clone(),
                variable.file.clone(),
                updated.unwrap_or_default(),
            ]);
        }
        if self.values {
            table.column("VALUE", stored.into_iter().map(|variable| variable.value));
        }
        session.print_table(&table)
    }
}
