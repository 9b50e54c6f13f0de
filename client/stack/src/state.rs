//! Reads the objects of a stack, and those with which it can conflict.

use futures_util::TryFutureExt as _;
use skep_client::{Client, resources};
use skep_compose::PayloadKind;
use skep_model::{labels::STACK, service::is_job};
use skep_proto::{
    skep::{ClusterImage, StackLock, StackRevision, stack_revision::Outcome},
    v1::{
        Annotations, Config, ListConfigsRequest, ListNetworksRequest, ListSecretsRequest,
        ListServicesRequest, ListTasksRequest, Network, Secret, Service, Task,
        list_services_request, list_tasks_request,
    },
};

use crate::Error;

/// The objects of all stacks, and the records of one. They are read at slightly different moments.
#[derive(Debug, Default)]
pub struct State {
    /// The name of the stack.
    pub stack: String,
    /// All services.
    pub services: Vec<Service>,
    /// All networks.
    pub networks: Vec<Network>,
    /// All secrets, without their data.
    pub secrets: Vec<Secret>,
    /// All configs.
    pub configs: Vec<Config>,
    /// The images that the cluster stores.
    pub images: Vec<ClusterImage>,
    /// The tasks of the jobs of the stack. After a failed deploy, also those of its services.
    pub tasks: Vec<Task>,
    /// The revisions of the stack. The oldest is first.
    pub history: Vec<StackRevision>,
    /// Whether a client has the lock of the stack, or had it when it was interrupted.
    pub is_locked: bool,
}

/// A secret or a config of the cluster.
#[derive(Clone, Copy)]
pub(crate) struct Stored<'a> {
    pub kind: PayloadKind,
    pub id: &'a str,
    pub annotations: &'a Annotations,
}

impl State {
    /// Reads the cluster.
    pub async fn read(client: &Client, stack: &str) -> Result<Self, Error> {
        let (mut of_networks, mut of_secrets, mut of_configs) =
            (client.control(), client.control(), client.control());
        let (services, networks, secrets, configs, history, locks, images) = tokio::try_join!(
            all_services(client, None),
            of_networks
                .list_networks(ListNetworksRequest::default())
                .err_into(),
            of_secrets
                .list_secrets(ListSecretsRequest::default())
                .err_into(),
            of_configs
                .list_configs(ListConfigsRequest::default())
                .err_into(),
            history(client, stack),
            resources::list_of_stack::<StackLock>(client, stack).err_into(),
            resources::list::<ClusterImage>(client).err_into(),
        )?;
        let mut state = Self {
            stack: stack.to_owned(),
            services,
            networks: networks.into_inner().networks,
            secrets: secrets.into_inner().secrets,
            configs: configs.into_inner().configs,
            images: images.into_iter().map(|it| it.1).collect(),
            tasks: Vec::new(),
            history,
            is_locked: !locks.is_empty(),
        };
        let has_failed = state
            .history
            .last()
            .is_some_and(|it| it.outcome() == Outcome::Failed);
        let owners = state
            .own_services()
            .filter(|it| has_failed || is_job(it.spec()));
        state.tasks = tasks(client, owners.map(|it| it.id.clone()).collect()).await?;
        Ok(state)
    }

    pub(crate) fn owns(&self, object: &Annotations) -> bool {
        object.labels.get(STACK) == Some(&self.stack)
    }

    /// Returns the services of the stack.
    pub fn own_services(&self) -> impl Iterator<Item = &Service> {
        self.services
            .iter()
            .filter(|it| self.owns(it.spec().annotations()))
    }

    /// Names that differ only in case conflict with each other, so this finds them too.
    pub(crate) fn service(&self, name: &str) -> Option<&Service> {
        self.services
            .iter()
            .find(|it| it.spec().annotations().name.eq_ignore_ascii_case(name))
    }

    pub(crate) fn network(&self, name: &str) -> Option<&Network> {
        self.networks
            .iter()
            .find(|it| it.spec().annotations().name == name)
    }

    /// Returns all secrets, and then all configs.
    pub(crate) fn payloads(&self) -> impl Iterator<Item = Stored<'_>> {
        let secrets = self
            .secrets
            .iter()
            .map(|secret| (PayloadKind::Secret, &secret.id, secret.spec().annotations()));
        let configs = self
            .configs
            .iter()
            .map(|config| (PayloadKind::Config, &config.id, config.spec().annotations()));
        secrets
            .chain(configs)
            .map(|(kind, id, annotations)| Stored {
                kind,
                id,
                annotations,
            })
    }

    pub(crate) fn payload(&self, kind: PayloadKind, name: &str) -> Option<Stored<'_>> {
        self.payloads()
            .find(|stored| stored.kind == kind && stored.annotations.name == name)
    }
}

/// Returns the revisions of a stack, the oldest first.
pub async fn history(client: &Client, stack: &str) -> Result<Vec<StackRevision>, Error> {
    let found = resources::list_of_stack::<StackRevision>(client, stack).await?;
    let mut history: Vec<_> = found.into_iter().map(|it| it.1).collect();
    history.sort_by_key(|it| it.number);
    Ok(history)
}

/// Returns the services of one stack, or those of the whole cluster.
pub async fn all_services(client: &Client, stack: Option<&str>) -> Result<Vec<Service>, Error> {
    let filters = stack.map(|stack| list_services_request::Filters {
        labels: [(STACK.to_owned(), stack.to_owned())].into(),
        ..Default::default()
    });
    let reply = client
        .control()
        .list_services(ListServicesRequest { filters })
        .await?;
    Ok(reply.into_inner().services)
}

/// Returns the services of a stack. Fails if it has none.
pub async fn services(client: &Client, stack: &str) -> Result<Vec<Service>, Error> {
    // A filter with an empty value would match every stack.
    match all_services(client, Some(stack)).await? {
        services if services.is_empty() || stack.is_empty() => Err(unknown(stack)),
        services => Ok(services),
    }
}

pub(crate) fn unknown(stack: &str) -> Error {
    Error::Refused(format!(
        "there is no stack {stack:?}; `swarmctl stack ls` lists them"
    ))
}

pub(crate) async fn tasks(client: &Client, service_ids: Vec<String>) -> Result<Vec<Task>, Error> {
    if service_ids.is_empty() {
        return Ok(Vec::new());
    }
    let filters = Some(list_tasks_request::Filters {
        service_ids,
        ..Default::default()
    });
    let reply = client
        .control()
        .list_tasks(ListTasksRequest { filters })
        .await?;
    Ok(reply.into_inner().tasks)
}
