//! `swarmctl service update`, and the update function that other commands share.

use clap::{Args, builder::NonEmptyStringValueParser};
use skep_client::{Client, lookup, update_service};
use skep_proto::{
    skep::forecast_service_request::Change,
    v1::{Service, ServiceSpec, UpdateServiceRequest, update_service_request::Rollback},
};

use super::{
    forecast::{self, DryRun},
    wait::WaitFlags,
};
use crate::{
    Error,
    commands::{Session, members::QuorumFlag},
    spec::{self, Edits, RegistryFlags},
};

/// Changes a service. Prints its name to stdout and its progress to stderr.
#[derive(Debug, Args)]
#[command(after_help = "\
Settings without an option stay as they are. The defaults are those of a new service.")]
pub(crate) struct Update {
    #[command(flatten)]
    dry_run: DryRun,
    #[command(flatten)]
    wait: WaitFlags,
    #[command(flatten)]
    registry: RegistryFlags,
    #[command(flatten)]
    quorum: QuorumFlag,
    /// ID, name or unique ID prefix of the service
    #[arg(value_name = "SERVICE", value_parser = NonEmptyStringValueParser::new())]
    // This must be before the edits, because their command is the last argument.
    service: String,
    #[command(flatten)]
    edits: Edits,
    /// Return to the previous spec
    #[arg(long)]
    rollback: bool,
}

impl Update {
    pub(crate) async fn run(mut self, session: &mut Session<'_>) -> Result<(), Error> {
        let client = session.connect().await?;
        let found = lookup::service(&client, &self.service).await?;
        spec::resolve_networks(&client, &mut self.edits.lists, found.spec()).await?;
        let unmatched = self.edits.unmatched(found.spec()).into_iter();
        let unmatched = unmatched
            .map(|removal| format!("{removal} changes nothing: the service has no such entry"));
        session.print_warnings(&unmatched.collect::<Vec<_>>())?;
        let rollback = if self.rollback {
            Rollback::Previous
        } else {
            Rollback::None
        };
        let edit = |spec: &mut ServiceSpec| {
            self.edits.apply(spec)?;
            self.registry.apply(spec)
        };
        if self.dry_run.dry_run {
            let name = found.spec().annotations().name.clone();
            let request = Box::pin(request(&client, found, rollback, edit)).await?;
            return forecast::show(session, &client, &name, Change::Update(request)).await;
        }
        let waiver = self.quorum.read(&client).await?;
        let mut edited = found.spec().clone();
        // An update without a change would replace the spec to which the waiting update rolls back.
        let is_only_waiver = waiver.is_given
            && !self.rollback
            && edit(&mut edited).is_ok()
            && edited == *found.spec();
        let service = match is_only_waiver {
            true => found,
            false => Box::pin(update(session, &client, found, rollback, edit)).await?,
        };
        Box::pin(waiver.apply_to_update(&client, &service.id)).await?;
        session.print_result(&service, &self.service)?;
        self.wait
            .wait(session, &client, &service, self.rollback)
            .await
    }
}

/// Creates the request that updates `service` with the changes of `edit`.
pub(super) async fn request(
    client: &Client,
    mut service: Service,
    rollback: Rollback,
    edit: impl Fn(&mut ServiceSpec) -> Result<(), Error>,
) -> Result<UpdateServiceRequest, Error> {
    edit(service.spec_mut())?;
    spec::resolve(client, service.spec_mut()).await?;
    Ok(UpdateServiceRequest {
        service_version: Some(*service.meta().version()),
        spec: service.spec.take(),
        service_id: service.id,
        rollback: rollback.into(),
    })
}

/// Updates `service` with the changes of `edit`, and prints the warnings of the manager. Repeats this with a new copy
/// if another client has changed the service meanwhile.
pub(crate) async fn update(
    session: &mut Session<'_>,
    client: &Client,
    service: Service,
    rollback: Rollback,
    edit: impl Fn(&mut ServiceSpec) -> Result<(), Error>,
) -> Result<Service, Error> {
    let request = |service| request(client, service, rollback, &edit);
    let updated = Box::pin(update_service(client, service, request)).await?;
    session.print_warnings(&updated.warnings)?;
    Ok(updated.service)
}
