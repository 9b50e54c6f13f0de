//! The `update` subcommand for secrets and configs. Only their labels can change.

use clap::{ArgGroup, Args, builder::NonEmptyStringValueParser};
use skep_client::Conflicts;

use super::Payload;
use crate::{Error, commands::Session, spec::values};

/// Changes the labels of a secret or config. Its data never changes.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("change").required(true).multiple(true)
    .args(["label_add", "label_rm"])))]
pub(crate) struct Update {
    /// Set a label
    #[arg(long, value_name = "KEY=VALUE", value_parser = values::label)]
    label_add: Vec<(String, String)>,
    /// Remove a label
    #[arg(long, value_name = "KEY")]
    label_rm: Vec<String>,
    /// ID, name or unique ID prefix
    #[arg(value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    name: String,
}

impl Update {
    pub(crate) async fn run<P: Payload>(self, session: &mut Session<'_>) -> Result<(), Error> {
        let client = session.connect().await?;
        let mut found = P::find(&client, &self.name).await?;
        let id = found.id().to_owned();
        let mut conflicts = Conflicts::default();
        let updated = loop {
            let mut annotations = found.annotations();
            annotations
                .labels
                .retain(|key, _| !self.label_rm.contains(key));
            annotations.labels.extend(self.label_add.iter().cloned());
            match found.update(&client, annotations).await {
                Err(Error::Client(skep_client::Error::Refused(status))) => {
                    conflicts.retry(*status).await?;
                }
                result => break result?,
            }
            found = P::get(&client, id.clone()).await?;
        };
        session.print_result(&updated, &self.name)
    }
}
