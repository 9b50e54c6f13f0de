//! Decides which objects a caller sees, and which of their fields. This module does no I/O.

use std::{collections::BTreeSet, sync::OnceLock};

use skep_model::{
    cluster_image, https,
    labels::Labels,
    resource::{self, Kind as _},
    rights::{Level, Rights, Stacks},
    service::{container, service_networks},
    upload, volume,
};
use skep_proto::{
    skep::{ClusterImage, SharedNetwork, StackLimits, StackRevision, User},
    v1::{
        Config, ContainerSpec, Driver, Network, Resource, Secret, Service, ServiceSpec, Task,
        TaskSpec, TaskState, Volume, task_spec::Runtime,
    },
};
use skep_proto_internal::image_cache::ImageCopy;
use skep_store::Snapshot;

use super::{owners, stack_of};
use crate::{
    control::variables,
    users::{record, records},
};

/// Stands for a value that the caller must not see.
pub(super) const HIDDEN: &str = "(hidden)";

/// The view of one caller.
pub(super) struct Sight<'a> {
    rights: &'a Rights,
    snapshot: Snapshot,
    /// The result of [`used`] for the stacks of the caller.
    used: OnceLock<BTreeSet<String>>,
}

/// An object that can belong to a stack.
pub(super) trait Owned {
    /// The labels that name the stack.
    fn labels(&self) -> &Labels;

    /// Returns whether the caller sees the object, and removes from it what the caller does not.
    fn show(&mut self, sight: &Sight<'_>) -> bool;
}

/// Returns the IDs of the networks, secrets, configs and images that some stacks have in their services and revisions.
pub(super) fn used(snapshot: &Snapshot, is_wanted: impl Fn(&str) -> bool) -> BTreeSet<String> {
    let (mut ids, is_wanted) = (BTreeSet::new(), |labels| {
        stack_of(labels).is_some_and(&is_wanted)
    });
    let services = snapshot
        .all::<Service>()
        .filter(|service| is_wanted(service.labels()));
    for spec in services.flat_map(|service| service.spec.iter().chain(&service.previous_spec)) {
        ids.extend(cluster_image::of_task(spec.task()).map(str::to_owned));
        ids.extend(upload::of_task(spec.task()).map(|(_, upload)| as_upload(&upload.id)));
        ids.extend(
            service_networks(spec)
                .iter()
                .chain(&spec.task().networks)
                .map(|network| network.target.clone()),
        );
        if let Some(container) = container(spec.task()) {
            ids.extend(
                container
                    .secrets
                    .iter()
                    .map(|secret| secret.secret_id.clone()),
            );
            ids.extend(
                container
                    .configs
                    .iter()
                    .map(|config| config.config_id.clone()),
            );
        }
    }
    let revisions = snapshot.find::<Resource>(skep_store::By::name_prefix(&resource::name::<
        StackRevision,
    >("")));
    let revisions = revisions.filter(|found| is_wanted(found.labels()));
    for revision in revisions.filter_map(|found| resource::read::<StackRevision>(found).ok()) {
        let services = revision.spec().services.iter();
        ids.extend(
            services.filter_map(|service| {
                Some(cluster_image::of_task(service.spec().task())?.to_owned())
            }),
        );
    }
    ids
}

/// Anybody can write an ID into the labels of a mount. That must not count as the use of an image.
fn as_upload(id: &str) -> String {
    format!("upload {id}")
}

/// Returns the stacks with which a network is shared.
pub(super) fn guests(snapshot: &Snapshot, network_id: &str) -> Vec<Stacks> {
    let shared = record::<SharedNetwork>(snapshot, network_id);
    shared.map_or_else(Vec::new, |shared| Stacks::read(&shared.stacks).collect())
}

/// Returns the limits of the cluster.
pub(super) fn limits(
    snapshot: &Snapshot,
) -> impl Iterator<Item = (Stacks, resource::Record<StackLimits>)> {
    records(snapshot).filter_map(|(name, limits)| Some((name.parse().ok()?, limits)))
}

impl<'a> Sight<'a> {
    pub(super) fn new(rights: &'a Rights, snapshot: Snapshot) -> Self {
        let used = OnceLock::new();
        Self {
            rights,
            snapshot,
            used,
        }
    }

    pub(super) fn may(&self, level: Level, labels: &Labels) -> bool {
        self.rights.may(level, stack_of(labels))
    }

    /// Whether a stack of the user has an object of others. A deploy needs its name to leave that service alone.
    fn uses(&self, id: &str) -> bool {
        let find = || {
            used(&self.snapshot, |stack| {
                self.rights.may(Level::Viewer, Some(stack))
            })
        };
        self.rights.user().is_some() && self.used.get_or_init(find).contains(id)
    }

    /// Whether one of these stacks is the caller's.
    fn meets(&self, others: &Stacks) -> bool {
        self.rights
            .stacks(Level::Viewer)
            .any(|own| own.covers(others) || others.covers(own))
    }

    /// Whether any text of a spec with these labels may hold a stored variable that the caller must not read.
    fn conceals(&self, labels: &Labels) -> bool {
        !self.may(Level::Reader, labels)
            && stack_of(labels)
                .is_some_and(|stack| variables::secret_of(&self.snapshot, stack).is_some())
    }

    fn hide(&self, task: &mut TaskSpec, labels: &Labels) {
        let has_values = self.may(Level::Reader, labels);
        let options = task.log_driver.iter_mut().filter(|_| !has_values);
        options
            .flat_map(|driver| driver.options.values_mut())
            .for_each(hide);
        let Some(Runtime::Container(container)) = &mut task.runtime else {
            return;
        };
        // An admin's login for a registry is worth more than one stack.
        let logins = container
            .pull_options
            .iter_mut()
            .map(|options| &mut options.registry_auth);
        logins.filter(|login| !login.is_empty()).for_each(hide);
        if has_values {
            return;
        }
        if self.conceals(labels) {
            conceal(container);
        }
        for name in skep_model::labels::HOOKS {
            container.labels.get_mut(name).into_iter().for_each(hide);
        }
        for variable in &mut container.env {
            if let Some((name, _)) = variable.split_once('=') {
                *variable = format!("{name}={HIDDEN}");
            }
        }
        let drivers = container
            .mounts
            .iter_mut()
            .filter_map(|mount| mount.volume_options.as_mut()?.driver_config.as_mut());
        drivers
            .flat_map(|driver| driver.options.values_mut())
            .for_each(hide);
    }

    /// Hides the options of a log driver that can be the default of the cluster.
    pub(super) fn hide_of_cluster(&self, driver: &mut Option<Driver>) {
        let hidden = driver
            .iter_mut()
            .filter(|_| !self.rights.may(Level::Reader, None));
        hidden
            .flat_map(|driver| driver.options.values_mut())
            .for_each(hide);
    }

    fn hide_all<'b>(&self, specs: impl Iterator<Item = &'b mut ServiceSpec>, labels: &Labels) {
        for spec in specs {
            spec.task
                .iter_mut()
                .for_each(|task| self.hide(task, labels));
            self.hide_of_service(&mut spec.annotations_mut().labels, labels);
        }
    }

    fn hide_of_service(&self, own: &mut Labels, labels: &Labels) {
        if self.conceals(labels) {
            conceal_labels(own);
        }
        if !self.may(Level::Reader, labels) {
            for name in skep_model::labels::DUMP_COMMANDS {
                own.get_mut(name).into_iter().for_each(hide);
            }
        }
    }

    /// Whether one of the stacks that the caller may deploy can run an image.
    pub(super) fn can_run(&self, image: &ClusterImage) -> bool {
        let is_deployed = |stack: &str| self.rights.may(Level::Deployer, Some(stack));
        image
            .names
            .iter()
            .any(|name| cluster_image::owner(name).is_none_or(|(stack, _)| is_deployed(stack)))
            || used(&self.snapshot, is_deployed).contains(cluster_image::id(image))
    }

    /// Leaves an image the names that the caller sees.
    fn show_image(&self, image: &mut ClusterImage) -> bool {
        let is_seen = |name: &String| {
            cluster_image::owner(name)
                .is_none_or(|(stack, _)| self.rights.may(Level::Viewer, Some(stack)))
        };
        image.names.retain(is_seen);
        // With the digest of a layer, a deployer of any stack could put it into an image of its own.
        image
            .blobs
            .iter_mut()
            .skip(1)
            .for_each(|layer| hide(&mut layer.digest));
        let id = cluster_image::id(image);
        !image.names.is_empty()
            || self.rights.may(Level::Viewer, None)
            || self.uses(&if upload::is_upload(image) {
                as_upload(id)
            } else {
                id.to_owned()
            })
    }
}

fn hide(value: &mut String) {
    HIDDEN.clone_into(value);
}

/// Hides the free texts of a container. Only the names of objects stay, such as images and volumes.
fn conceal(container: &mut ContainerSpec) {
    let check = container
        .healthcheck
        .iter_mut()
        .flat_map(|check| check.test.iter_mut().skip(1));
    let lists = [
        &mut container.command,
        &mut container.args,
        &mut container.hosts,
    ];
    let singles = [
        &mut container.hostname,
        &mut container.user,
        &mut container.dir,
    ];
    let texts = lists.into_iter().flatten().chain(check).chain(singles);
    texts
        .chain(container.sysctls.values_mut())
        .filter(|text| !text.is_empty())
        .for_each(hide);
    conceal_labels(&mut container.labels);
}

/// Clients need the labels of Skep and Docker to show a stack.
fn conceal_labels(labels: &mut Labels) {
    let is_free = |name: &str| !name.starts_with("skep.") && !name.starts_with("com.docker.");
    labels
        .iter_mut()
        .filter(|(name, _)| is_free(name))
        .for_each(|(_, value)| hide(value));
}

macro_rules! owned {
    ($($object:ident: |$this:ident, $sight:ident| $show:expr;)*) => {
        $(impl Owned for $object {
            fn labels(&self) -> &Labels {
                &self.spec().annotations().labels
            }

            fn show(&mut self, $sight: &Sight<'_>) -> bool {
                let $this = self;
                $show
            }
        })*
    };
}

owned! {
    Volume: |volume, sight| sight.may(Level::Viewer, volume.labels());
    Service: |service, sight| {
        let labels = service.labels().clone();
        sight.hide_all(service.spec.iter_mut().chain(&mut service.previous_spec), &labels);
        sight.may(Level::Viewer, &labels)
    };
    Network: |network, sight| {
        sight.may(Level::Viewer, network.labels())
            || https::is_proxy(network.spec().annotations())
            || guests(&sight.snapshot, &network.id).iter().any(|stacks| sight.meets(stacks))
            || sight.uses(&network.id)
    };
    Secret: |secret, sight| {
        secret.spec_mut().data.clear();
        sight.may(Level::Viewer, secret.labels()) || sight.uses(&secret.id)
    };
    Config: |config, sight| {
        if !sight.may(Level::Reader, config.labels()) {
            config.spec_mut().data.clear();
        }
        sight.may(Level::Viewer, config.labels()) || sight.uses(&config.id)
    };
}

impl Owned for Task {
    fn labels(&self) -> &Labels {
        // Managers copy the labels of the service when they create the task.
        &self.service_annotations().labels
    }

    fn show(&mut self, sight: &Sight<'_>) -> bool {
        let labels = self.labels().clone();
        let is_seen = sight.may(Level::Viewer, &labels);
        if is_seen {
            sight.hide(self.spec_mut(), &labels);
            sight.hide_of_cluster(&mut self.log_driver);
            sight.hide_of_service(&mut self.service_annotations_mut().labels, &labels);
            if sight.conceals(&labels) {
                // The error of a start quotes the command.
                let ended = self
                    .status
                    .iter_mut()
                    .filter(|status| status.state() > TaskState::Running);
                ended
                    .map(|status| &mut status.err)
                    .filter(|error| error.contains('"'))
                    .for_each(hide);
            }
        }
        is_seen
    }
}

impl Owned for Resource {
    fn labels(&self) -> &Labels {
        &self.annotations().labels
    }

    fn show(&mut self, sight: &Sight<'_>) -> bool {
        let Sight {
            rights, snapshot, ..
        } = sight;
        let (labels, name) = (self.labels().clone(), &self.annotations().name);
        let is_own = sight.may(Level::Viewer, &labels);
        match &*self.kind {
            User::NAME => resource::read(self).is_ok_and(|user| {
                rights.check_user(&user).is_ok()
                    || rights
                        .user()
                        .is_some_and(|own| *name == resource::name::<User>(own))
            }),
            StackRevision::NAME if is_own && !sight.may(Level::Reader, &labels) => {
                rewrite(self, |revision: &mut StackRevision| {
                    let services = revision
                        .spec
                        .iter_mut()
                        .flat_map(|stack| &mut stack.services);
                    sight.hide_all(
                        services.flat_map(|service| {
                            service.spec.iter_mut().chain(&mut service.docker_spec)
                        }),
                        &labels,
                    );
                    true
                })
            }
            ClusterImage::NAME => rewrite(self, |image| sight.show_image(image)),
            // With the digest of a layer, a deployer could put it into an image of its own.
            ImageCopy::NAME => false,
            _ if is_own => true,
            SharedNetwork::NAME => rewrite(self, |shared: &mut SharedNetwork| {
                shared
                    .stacks
                    .retain(|stacks| stacks.parse().is_ok_and(|stacks| sight.meets(&stacks)));
                !shared.stacks.is_empty()
            }),
            StackLimits::NAME => name
                .split_once('/')
                .is_some_and(|(_, stacks)| stacks.parse().is_ok_and(|stacks| sight.meets(&stacks))),
            _ => volume::split_record_name(name)
                .is_some_and(|(name, _)| owners::owner(snapshot, rights, &name).is_some()),
        }
    }
}

/// Changes the payload of a resource. Returns the result of `edit`, or false if the payload cannot be read.
fn rewrite<K: resource::Kind>(found: &mut Resource, edit: impl FnOnce(&mut K) -> bool) -> bool {
    resource::read(found).is_ok_and(|mut value| {
        let is_seen = edit(&mut value);
        found.payload = Some(resource::payload(&value));
        is_seen
    })
}
