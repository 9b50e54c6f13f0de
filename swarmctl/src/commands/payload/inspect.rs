//! The `inspect` subcommand for secrets and configs.

use clap::{Args, builder::NonEmptyStringValueParser};

use super::Payload;
use crate::{
    Error,
    commands::{
        Session,
        inspect::{InspectFlags, separate},
    },
    output::{Fields, moment, one_line},
};

/// Shows secrets or configs.
#[derive(Debug, Args)]
pub(crate) struct Inspect {
    #[command(flatten)]
    flags: InspectFlags,
    /// IDs, names or unique ID prefixes
    #[arg(required = true, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    names: Vec<String>,
}

impl Inspect {
    pub(crate) async fn run<P: Payload>(self, session: &mut Session<'_>) -> Result<(), Error> {
        self.flags.apply(session);
        let client = session.connect().await?;
        for (index, name) in self.names.iter().enumerate() {
            separate(session, index)?;
            let found = P::find(&client, name).await?;
            session.print_object(&found, fields)?;
            if session.is_for_people() && !found.data().is_empty() {
                print_data(session, found.data())?;
            }
        }
        Ok(())
    }
}

fn print_data(session: &mut Session<'_>, data: &[u8]) -> Result<(), Error> {
    writeln!(session.io.out, "Data:")?;
    for line in String::from_utf8_lossy(data).lines() {
        // Another user wrote this text, so a terminal must not interpret it. The indentation is kept.
        let indent = line.len() - line.trim_start_matches([' ', '\t']).len();
        writeln!(
            session.io.out,
            "{}",
            format!("{}{}", &line[..indent], one_line(line)).trim_end()
        )?;
    }
    Ok(())
}

fn fields<P: Payload>(payload: &P) -> Fields {
    let (meta, annotations) = (payload.meta(), payload.annotations());
    let mut fields = Fields::default();
    fields
        .add("ID", payload.id())
        .add("Name", &annotations.name)
        .maybe("Created at", meta.created_at.as_ref().and_then(moment))
        .maybe("Updated at", meta.updated_at.as_ref().and_then(moment))
        .add("Version", meta.version().index)
        .section("Labels", |section| {
            section.entries(&annotations.labels);
        })
        .maybe("Driver", payload.driver().map(|driver| &driver.name))
        .maybe(
            "Template driver",
            payload.templating().map(|driver| &driver.name),
        );
    fields
}
