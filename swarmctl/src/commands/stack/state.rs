//! Reads the objects of a stack, and those with which it can conflict.

use skep_client::{Client, resources};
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
pub(super) struct State {
    pub stack: String,
    pub services: Vec<Service>,
    pub networks: Vec<Network>,
    pub secrets: Vec<Secret>,
    pub configs: Vec<Config>,
    pub images: Vec<ClusterImage>,
    /// The tasks of the jobs of the stack. After a failed deploy, also those of its services.
    pub tasks: Vec<Task>,
    /// The oldest is first.
    pub history: Vec<StackRevision>,
    pub is_locked: bool,
}

impl State {
    pub(super) async fn read(client: &Client, stack: &str) -> Result<Self, Error> {
        let (services, networks, secrets, configs, history, locks, images) = tokio::try_join!(
            all_services(client, None),
            async {
                Ok(client
                    .control()
                    .list_networks(ListNetworksRequest::default())
                    .await?)
            },
            async {
                Ok(client
                    .control()
                    .list_secrets(ListSecretsRequest::default())
                    .await?)
            },
            async {
                Ok(client
                    .control()
                    .list_configs(ListConfigsRequest::default())
                    .await?)
            },
            history(client, stack),
            async { Ok(resources::list_of_stack::<StackLock>(client, stack).await?) },
            async { Ok(resources::list::<ClusterImage>(client).await?) },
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

    pub(super) fn owns(&self, object: &Annotations) -> bool {
        object.labels.get(STACK) == Some(&self.stack)
    }

    pub(super) fn own_services(&self) -> impl Iterator<Item = &Service> {
        self.services
            .iter()
            .filter(|it| self.owns(it.spec().annotations()))
    }

    /// Names that differ only in case conflict with each other, so this finds them too.
    pub(super) fn service(&self, name: &str) -> Option<&Service> {
        self.services
            .iter()
            .find(|it| it.spec().annotations().name.eq_ignore_ascii_case(name))
    }

    pub(super) fn network(&self, name: &str) -> Option<&Network> {
        self.networks
            .iter()
            .find(|it| it.spec().annotations().name == name)
    }

    /// Returns the IDs and annotations of all secrets, or of all configs.
    pub(super) fn payloads(&self, are_secrets: bool) -> Vec<(&str, &Annotations)> {
        match are_secrets {
            true => self
                .secrets
                .iter()
                .map(|it| (it.id.as_str(), it.spec().annotations()))
                .collect(),
            false => self
                .configs
                .iter()
                .map(|it| (it.id.as_str(), it.spec().annotations()))
                .collect(),
        }
    }
}

pub(super) async fn history(client: &Client, stack: &str) -> Result<Vec<StackRevision>, Error> {
    let found = resources::list_of_stack::<StackRevision>(client, stack).await?;
    let mut history: Vec<_> = found.into_iter().map(|it| it.1).collect();
    history.sort_by_key(|it| it.number);
    Ok(history)
}

pub(super) async fn all_services(
    client: &Client,
    stack: Option<&str>,
) -> Result<Vec<Service>, Error> {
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
pub(crate) async fn services(client: &Client, stack: &str) -> Result<Vec<Service>, Error> {
    // A filter with an empty value would match every stack.
    match all_services(client, Some(stack)).await? {
        services if services.is_empty() || stack.is_empty() => Err(unknown(stack)),
        services => Ok(services),
    }
}

pub(super) fn unknown(stack: &str) -> Error {
    Error::Stack(format!(
        "there is no stack {stack:?}; `swarmctl stack ls` lists them"
    ))
}

pub(super) async fn tasks(client: &Client, service_ids: Vec<String>) -> Result<Vec<Task>, Error> {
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
