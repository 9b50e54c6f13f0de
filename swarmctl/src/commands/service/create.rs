//! `swarmctl service create`.

use clap::Args;
use skep_proto::{skep::forecast_service_request::Change, v1::CreateServiceRequest, warnings};

use super::{
    forecast::{self, DryRun},
    wait::WaitFlags,
};
use crate::{
    Error,
    commands::Session,
    spec::{self, NewService, RegistryFlags},
};

/// Creates a service. Prints its ID to stdout and its progress to stderr.
#[derive(Debug, Args)]
#[command(override_usage = "\
    swarmctl service create [OPTIONS] <IMAGE> [ARGUMENT]...
       swarmctl service create [OPTIONS] -- <COMMAND>...")]
pub(crate) struct Create {
    #[command(flatten)]
    dry_run: DryRun,
    #[command(flatten)]
    wait: WaitFlags,
    #[command(flatten)]
    registry: RegistryFlags,
    #[command(flatten)]
    service: NewService,
}

impl Create {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let mut spec = self.service.to_spec()?;
        self.registry.apply(&mut spec)?;
        let client = session.connect().await?;
        spec::resolve(&client, &mut spec).await?;
        spec::network::resolve(&client, &mut spec.task_mut().networks).await?;
        let is_new_name = spec::name::complete(&client, &mut spec).await?;
        let name = spec.annotations().name.clone();
        let request = CreateServiceRequest { spec: Some(spec) };
        if self.dry_run.dry_run {
            return forecast::show(session, &client, &name, Change::Create(request)).await;
        }
        let reply = client.control().create_service(request).await?;
        session.print_warnings(&warnings::read(reply.metadata()))?;
        let service = reply
            .into_inner()
            .service
            .ok_or_else(|| Error::answer("no service"))?;
        session.print_result(&service, &service.id)?;
        if is_new_name && !self.wait.quiet {
            writeln!(session.io.err, "The name of the service is {name}")?;
        }
        self.wait.wait(session, &client, &service, false).await
    }
}
