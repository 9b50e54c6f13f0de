//! The `rm` subcommand for secrets and configs.

use clap::{Args, builder::NonEmptyStringValueParser};
use skep_client::Client;

use super::Payload;
use crate::{
    Error,
    commands::{Session, many::Many},
};

/// Removes secrets or configs that no service uses.
#[derive(Debug, Args)]
pub(crate) struct Rm {
    /// IDs, names or unique ID prefixes
    #[arg(required = true, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    names: Vec<String>,
}

impl Rm {
    pub(crate) async fn run<P: Payload>(self, session: &mut Session<'_>) -> Result<(), Error> {
        let client = session.connect().await?;
        let mut many = Many::default();
        for name in &self.names {
            match remove::<P>(&client, name).await {
                Ok(()) => many.done(session, name)?,
                Err(error) => many.failed(error),
            }
        }
        many.finish(session)
    }
}

async fn remove<P: Payload>(client: &Client, name: &str) -> Result<(), Error> {
    let id = P::find(client, name).await?.id().to_owned();
    P::remove(client, id).await
}
