//! `swarmctl service rollback`.

use clap::{Args, builder::NonEmptyStringValueParser};
use skep_client::lookup;
use skep_proto::v1::update_service_request::Rollback as Which;

use super::{update::update, wait::WaitFlags};
use crate::{
    Error,
    commands::{Session, members::QuorumFlag},
};

/// Returns a service to its previous spec. Prints its name to stdout and its progress to stderr.
#[derive(Debug, Args)]
pub(crate) struct Rollback {
    #[command(flatten)]
    wait: WaitFlags,
    #[command(flatten)]
    quorum: QuorumFlag,
    /// ID, name or unique ID prefix of the service
    #[arg(value_name = "SERVICE", value_parser = NonEmptyStringValueParser::new())]
    service: String,
}

impl Rollback {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let client = session.connect().await?;
        let found = lookup::service(&client, &self.service).await?;
        let waiver = self.quorum.read(&client).await?;
        let service =
            Box::pin(update(session, &client, found, Which::Previous, |_| Ok(()))).await?;
        Box::pin(waiver.apply_to_update(&client, &service.id)).await?;
        session.print_result(&service, &self.service)?;
        self.wait.wait(session, &client, &service, true).await
    }
}
