//! Reads the objects of a stack, and those with which it can conflict.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::TryFutureExt as _;
use skep_client::{Client, resources};
use skep_compose::PayloadKind;
use skep_model::{
    ability::Ability,
    cluster_image,
    features::Feature,
    https,
    labels::STACK,
    node,
    rights::Stacks,
    volume::{role::Role, split},
};
use skep_proto::{
    skep::{
        ClusterImage, SharedNetwork, StackLock, StackRevision, VolumeRecord,
        stack_revision::Outcome,
    },
    v1::{
        Annotations, Config, ListConfigsRequest, ListNetworksRequest, ListNodesRequest,
        ListSecretsRequest, ListServicesRequest, ListTasksRequest, Mount, Network, Node, NodeRole,
        Secret, Service, ServiceSpec, Task, TaskState, list_services_request, list_tasks_request,
        node_spec::Availability, node_status::State as NodeState, task_spec::Runtime,
    },
};
use skep_proto_internal::expiry::StackExpiry;

use crate::{
    Error,
    origins::{self, Origin},
    retry::outlast,
};

/// The objects of all stacks, and the records of one. They are read at slightly different moments.
#[derive(Debug, Default)]
pub struct State {
    /// The name of the stack.
    pub stack: String,
    /// All services, ordered by their names in lower case.
    pub services: Vec<Service>,
    /// All networks.
    pub networks: Vec<Network>,
    /// All secrets, without their data.
    pub secrets: Vec<Secret>,
    /// All configs.
    pub configs: Vec<Config>,
    /// The IDs of the networks that are shared with the stack.
    pub shared: BTreeSet<String>,
    /// The images that the cluster stores, with the names that they have for the stack.
    pub images: Vec<ClusterImage>,
    /// The origins of these images, by their IDs.
    pub origins: BTreeMap<String, Origin>,
    /// All nodes.
    pub nodes: Vec<Node>,
    /// The records of all volumes, ordered by name.
    pub volumes: Vec<VolumeRecord>,
    /// The names of the volumes whose records have the label of the stack.
    pub labelled: BTreeSet<String>,
    /// The tasks of the stack, ordered by the IDs of their services.
    pub tasks: Vec<Task>,
    /// The tasks that should run on nodes without the rules of Compose.
    pub unruled: Vec<Task>,
    /// The revisions of the stack. The oldest is first.
    pub history: Vec<StackRevision>,
    /// Whether a client has the lock of the stack, or had it when it was interrupted.
    pub is_locked: bool,
    /// Set if the stack removes itself.
    pub expiry: Option<StackExpiry>,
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
        outlast(|_| Self::read_all(client, stack)).await
    }

    async fn read_all(client: &Client, stack: &str) -> Result<Self, Error> {
        let [
            mut of_networks,
            mut of_secrets,
            mut of_configs,
            mut of_nodes,
        ] = [(); 4].map(|()| client.control());
        // The IDs of the services are not known yet, but a task has the name of its service.
        let prefix = format!("{stack}_");
        let (
            labelled,
            nodes,
            volumes,
            services,
            networks,
            secrets,
            configs,
            history,
            locks,
            images,
            shared,
            expiry,
            named_tasks,
        ) = tokio::try_join!(
            resources::list_of_stack::<VolumeRecord>(client, stack).err_into(),
            of_nodes.list_nodes(ListNodesRequest::default()).err_into(),
            resources::list::<VolumeRecord>(client).err_into(),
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
            origins::list(client),
            resources::list::<SharedNetwork>(client).err_into(),
            resources::get::<StackExpiry>(client, stack).err_into(),
            list_tasks(
                client,
                list_tasks_request::Filters {
                    name_prefixes: vec![prefix.clone()],
                    ..Default::default()
                }
            ),
        )?;
        let is_guest = |shared: &SharedNetwork| {
            Stacks::read(&shared.stacks).any(|stacks| stacks.contains(stack))
        };
        let mut state = Self {
            stack: stack.to_owned(),
            services,
            networks: networks.into_inner().networks,
            secrets: secrets.into_inner().secrets,
            configs: configs.into_inner().configs,
            origins: images
                .iter()
                .map(|listed| {
                    (
                        cluster_image::id(&listed.image).to_owned(),
                        listed.origin.clone(),
                    )
                })
                .collect(),
            images: cluster_image::seen_by(
                stack,
                images.into_iter().map(|listed| listed.image).collect(),
            ),
            shared: shared
                .into_iter()
                .filter(|(_, shared)| is_guest(shared))
                .map(|(id, _)| id)
                .collect(),
            nodes: nodes.into_inner().nodes,
            volumes: volumes.into_iter().map(|(_, record)| record).collect(),
            labelled: labelled
                .into_iter()
                .map(|(_, record)| record.name)
                .collect(),
            tasks: Vec::new(),
            unruled: Vec::new(),
            history,
            is_locked: !locks.is_empty(),
            expiry,
        };
        let (named, others): (Vec<_>, Vec<_>) = state
            .own_services()
            .partition(|service| service.spec().annotations().name.starts_with(&prefix));
        let named = BTreeSet::from_iter(named.into_iter().map(|service| &service.id));
        let mut own = tasks(client, others.iter().map(|it| it.id.clone()).collect()).await?;
        own.extend(
            named_tasks
                .into_iter()
                .filter(|task| named.contains(&task.service_id)),
        );
        state.tasks = own;
        let unable = state
            .nodes
            .iter()
            .filter(|node| Ability::VolumeOptions.is_on(node) && !Ability::Compose.is_on(node));
        let filters = list_tasks_request::Filters {
            node_ids: unable.map(|node| node.id.clone()).collect(),
            desired_states: vec![TaskState::Running.into()],
            ..Default::default()
        };
        if !filters.node_ids.is_empty() {
            state.unruled = list_tasks(client, filters).await?;
        }
        state.sort();
        Ok(state)
    }

    pub(crate) fn sort(&mut self) {
        self.services
            .sort_by_cached_key(|service| service.spec().annotations().name.to_ascii_lowercase());
        self.volumes.sort_by(|a, b| a.name.cmp(&b.name));
        self.tasks.sort_by(|a, b| a.service_id.cmp(&b.service_id));
    }

    /// Returns the tasks of a service of the stack.
    pub fn tasks_of<'a>(&'a self, service: &'a Service) -> impl Iterator<Item = &'a Task> + Clone {
        let start = self
            .tasks
            .partition_point(|task| task.service_id < service.id);
        self.tasks[start..]
            .iter()
            .take_while(|task| task.service_id == service.id)
    }

    /// Returns the copies of a volume or directory that tasks can get.
    pub(crate) fn copies<'a>(
        &'a self,
        name: &str,
    ) -> impl Iterator<Item = &'a VolumeRecord> + use<'a> {
        let [start, end] = [false, true].map(|is_end| {
            self.volumes
                .partition_point(|copy| *copy.name < *name || is_end && copy.name == name)
        });
        self.volumes[start..end]
            .iter()
            .filter(|copy| !copy.outdated)
    }

    /// Returns the ID of the only node that has the data of a volume or directory.
    pub(crate) fn home(&self, name: &str) -> Option<&str> {
        self.primary(name).map(|copy| &*copy.node_id)
    }

    /// Returns the record of the only copy with the data of a volume or directory.
    pub(crate) fn primary(&self, name: &str) -> Option<&VolumeRecord> {
        let (owned, others): (Vec<_>, Vec<_>) = self
            .copies(name)
            .filter(|copy| Role::of(copy) == Role::Primary)
            .partition(|copy| !copy.services.is_empty());
        match (&owned[..], &others[..]) {
            ([copy], _) | ([], [copy]) => Some(copy),
            _ => None,
        }
    }

    /// If these volumes are on several nodes, says so with the remedy.
    pub(crate) fn split<'a>(&self, names: impl Iterator<Item = &'a String>) -> Option<String> {
        let mut primaries = Vec::from_iter(names.filter_map(|name| self.primary(name)));
        primaries.sort_by_key(|copy| &copy.node_id);
        let one = primaries.first()?;
        let other = primaries.iter().find(|copy| copy.node_id != one.node_id)?;
        let remedy = split::remedy(one, other, &self.volumes, |id| {
            self.node(id).map(|node| node::name(node).to_owned())
        });
        let [one, other] = [one, other]
            .map(|copy| format!("{} is on {}", copy.name, self.node_name(&copy.node_id)));
        Some(format!("{one} and {other}; {remedy}"))
    }

    fn node(&self, id: &str) -> Option<&Node> {
        self.nodes.iter().find(|node| node.id == id)
    }

    /// Returns the name of a node, or its ID if it has left.
    pub fn node_name<'a>(&'a self, id: &'a str) -> &'a str {
        self.node(id).map_or(id, node::name)
    }

    /// Whether a node can get tasks now.
    pub(crate) fn is_ready(&self, id: &str) -> bool {
        self.node(id).is_some_and(|node| {
            node.status().state() == NodeState::Ready
                && node.spec().availability() == Availability::Active
        })
    }

    pub(crate) fn is_down(&self, id: &str) -> bool {
        self.node(id)
            .is_none_or(|node| node.status().state() == NodeState::Down)
    }

    /// Whether the stack has an image of its own with this short name.
    pub fn has_own_image(&self, name: &str) -> bool {
        let whole = cluster_image::in_stack(&self.stack, name);
        self.images.iter().any(|image| image.names.contains(&whole))
    }

    /// Whether the last deploy has failed.
    pub(crate) fn has_failed(&self) -> bool {
        self.history
            .last()
            .is_some_and(|revision| revision.outcome() == Outcome::Failed)
    }

    /// Whether the last deploy did not know a service, or has adopted it with the same spec. Otherwise, the user has just
    /// added the settings that Docker ignores.
    pub(crate) fn may_adopt(&self, wanted: &ServiceSpec) -> bool {
        let mut wanted = wanted.clone();
        forget_login(&mut wanted);
        let mut last = self
            .history
            .last()
            .into_iter()
            .flat_map(|revision| &revision.spec().services);
        let last =
            last.find(|service| service.spec().annotations().name == wanted.annotations().name);
        last.is_none_or(|service| service.docker_spec.is_some() && *service.spec() == wanted)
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

    /// Whether the stack has services or a history.
    pub fn has_stack(&self) -> bool {
        self.own_services().next().is_some() || !self.history.is_empty()
    }

    /// Returns the specs of the stack's services and of all its revisions.
    pub(crate) fn all_specs(&self) -> impl Iterator<Item = &ServiceSpec> {
        let recorded = self
            .history
            .iter()
            .flat_map(|revision| &revision.spec().services);
        self.own_services()
            .map(|service| service.spec())
            .chain(recorded.map(|service| service.spec()))
    }

    /// Whether a mount has a volume of this stack, and not an external one.
    pub(crate) fn declares(&self, mount: &Mount) -> bool {
        let options = mount.volume_options.as_ref();
        options.is_some_and(|options| options.labels.get(STACK) == Some(&self.stack))
    }

    /// Names that differ only in case conflict with each other, so this finds them too.
    pub fn service(&self, name: &str) -> Option<&Service> {
        fn lower(name: &str) -> impl Iterator<Item = u8> {
            name.bytes().map(|byte| byte.to_ascii_lowercase())
        }
        let found = self
            .services
            .binary_search_by(|service| lower(&service.spec().annotations().name).cmp(lower(name)));
        self.services.get(found.ok()?)
    }

    pub(crate) fn network(&self, name: &str) -> Option<&Network> {
        self.networks
            .iter()
            .find(|it| it.spec().annotations().name == name)
    }

    /// Whether HTTPS is enabled.
    pub(crate) fn has_proxy(&self) -> bool {
        let network = self.network(https::PROXY);
        network.is_some_and(|network| https::is_proxy(network.spec().annotations()))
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

pub(crate) fn forget_login(spec: &mut ServiceSpec) {
    if let Some(Runtime::Container(container)) = &mut spec.task_mut().runtime {
        container.pull_options = None;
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

/// Returns all nodes.
pub async fn nodes(client: &Client) -> Result<Vec<Node>, Error> {
    let listed = outlast(|_| async {
        client
            .control()
            .list_nodes(ListNodesRequest::default())
            .await
    });
    Ok(listed.await?.into_inner().nodes)
}

/// Whether a manager lacks a feature.
pub(crate) fn has_old_manager(nodes: &[Node], feature: Feature) -> bool {
    nodes
        .iter()
        .any(|node| node.role() == NodeRole::Manager && !feature.is_on(node))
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
    let filters = list_tasks_request::Filters {
        service_ids,
        ..Default::default()
    };
    list_tasks(client, filters).await
}

async fn list_tasks(
    client: &Client,
    filters: list_tasks_request::Filters,
) -> Result<Vec<Task>, Error> {
    let filters = Some(filters);
    let reply = client
        .control()
        .list_tasks(ListTasksRequest { filters })
        .await?;
    Ok(reply.into_inner().tasks)
}
