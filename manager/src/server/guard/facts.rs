//! Decides whether a service stays within the rights of its stack. This module does no I/O.

use std::collections::BTreeSet;

use skep_model::{
    cluster_image, https,
    image::{Reference, without_digest},
    routes::settings::password_secrets,
    service::container,
    team,
};
use skep_proto::{
    skep::ClusterImage,
    v1::{Annotations, ContainerSpec, Service, ServiceSpec, Volume, task_spec::Runtime},
};
use skep_store::Snapshot;

use super::{
    owners,
    sight::{self, HIDDEN, Owned as _},
    stack_of,
};

/// A network, a secret or a config.
pub(super) struct Named {
    pub id: String,
    pub annotations: Annotations,
}

/// The guard checks a call for one stack against these lists. They come from the leader, because the caller may just
/// have changed them.
pub(super) struct Facts {
    pub stack: String,
    /// Those of all stacks.
    pub services: Vec<Service>,
    pub networks: Vec<Named>,
    /// Only those of the stack.
    pub secrets: Vec<Named>,
    pub configs: Vec<Named>,
    pub images: Vec<ClusterImage>,
    pub snapshot: Snapshot,
}

pub(super) fn container_mut(spec: &mut ServiceSpec) -> Option<&mut ContainerSpec> {
    match &mut spec.task.as_mut()?.runtime {
        Some(Runtime::Container(container)) => Some(container),
        _ => None,
    }
}

fn image(spec: &ServiceSpec) -> &str {
    container(spec.task()).map_or("", |container| &container.image)
}

/// Returns the login that one of `specs` has for the registry of an image. It must reach no other registry.
pub(super) fn stored_login<'a>(
    mut specs: impl Iterator<Item = &'a ServiceSpec>,
    reference: &str,
) -> String {
    let registry = |reference: &str| Some(Reference::parse(reference)?.registry().to_owned());
    let found = specs.find_map(|spec| {
        let login = &container(spec.task())?.pull_options.as_ref()?.registry_auth;
        (registry(image(spec))? == registry(reference)? && !login.is_empty()).then(|| login.clone())
    });
    found.unwrap_or_default()
}

impl Facts {
    pub(super) fn owns(&self, object: &Annotations) -> bool {
        stack_of(&object.labels) == Some(&self.stack)
    }

    pub(super) fn own_services(&self) -> impl Iterator<Item = &Service> {
        self.services
            .iter()
            .filter(|service| self.owns(service.spec().annotations()))
    }

    pub(super) fn has_proxy(&self) -> bool {
        self.networks
            .iter()
            .any(|network| https::is_proxy(&network.annotations))
    }

    /// Returns the service of the stack with this name.
    pub(super) fn service(&self, name: &str) -> Option<&Service> {
        self.own_services()
            .find(|service| service.spec().annotations().name == name)
    }

    /// Returns a spec of a file with IDs instead of names. An unknown name becomes a text that is no ID.
    pub(super) fn with_ids(&self, mut spec: ServiceSpec) -> ServiceSpec {
        let id = |among: &[Named], name: &str| {
            let found = among.iter().find(|object| object.annotations.name == name);
            found.map_or_else(|| format!("{name:?}"), |object| object.id.clone())
        };
        for network in &mut spec.task_mut().networks {
            network.target = id(&self.networks, &network.target);
        }
        if let Some(container) = container_mut(&mut spec) {
            for secret in &mut container.secrets {
                secret.secret_id = id(&self.secrets, &secret.secret_name);
            }
            for config in &mut container.configs {
                config.config_id = id(&self.configs, &config.config_name);
            }
        }
        spec
    }

    /// Checks that a service can do no harm to its node, and that everything it refers to is for the stack.
    pub(super) fn check_rights(&self, spec: &ServiceSpec) -> Result<(), String> {
        let stack = &*self.stack;
        let references = team::check_service(spec, stack)?;
        let foreign =
            |kind: &str, name: &str| format!("{kind} {name} does not belong to the stack {stack}");
        for id in references.networks {
            let network = self.networks.iter().find(|network| network.id == id);
            let is_guest = || {
                sight::guests(&self.snapshot, id)
                    .iter()
                    .any(|stacks| stacks.contains(stack))
            };
            let is_open = |network: &Named| {
                self.owns(&network.annotations)
                    || https::is_proxy(&network.annotations)
                    || is_guest()
            };
            if !network.is_some_and(is_open) {
                let refusal = foreign(
                    "network",
                    network.map_or(id, |network| &network.annotations.name),
                );
                return Err(format!(
                    "{refusal}; an admin of the cluster can allow it with `swarmctl network share`"
                ));
            }
        }
        for (kind, ids, own) in [
            ("secret", references.secrets, &self.secrets),
            ("config", references.configs, &self.configs),
        ] {
            if let Some(id) = ids.iter().find(|id| {
                !own.iter()
                    .any(|own| own.id == **id && self.owns(&own.annotations))
            }) {
                return Err(foreign(kind, id));
            }
        }
        let is_own_secret = |name: &&str| {
            let mut own = self.secrets.iter().map(|secret| &secret.annotations);
            own.any(|secret| secret.name == *name && self.owns(secret))
        };
        if let Some(name) = password_secrets(spec).find(|name| !is_own_secret(name)) {
            return Err(foreign("secret", name));
        }
        let is_own = |name: &str| {
            let mut all = self.snapshot.all::<Volume>();
            all.any(|volume| {
                volume.spec().annotations().name == name && stack_of(volume.labels()) == Some(stack)
            })
        };
        let cluster_volumes = references
            .cluster_volumes
            .into_iter()
            .filter(|name| !is_own(name));
        let volumes = references
            .volumes
            .into_iter()
            .filter(|name| !owners::belongs(&self.snapshot, name, stack));
        cluster_volumes
            .chain(volumes)
            .next()
            .map_or(Ok(()), |name| Err(foreign("volume", name)))
    }

    /// Checks that no admin of the cluster has given a stored spec more rights. The caller controls its image.
    pub(super) fn check_stored(&self, spec: &ServiceSpec, verb: &str) -> Result<(), String> {
        self.check_rights(spec).map_err(|why| {
            format!(
                "only an operator can {verb}, because it has more permissions than its stack: {why}"
            )
        })
    }

    /// Gives a new spec the stored login that its caller cannot see.
    pub(super) fn restore_login(&self, spec: &mut ServiceSpec, stored: Option<&Service>) {
        let services = stored.into_iter().chain(self.own_services());
        let specs = services.flat_map(|service| service.spec.iter().chain(&service.previous_spec));
        if let Some(ContainerSpec {
            pull_options: Some(options),
            image,
            ..
        }) = container_mut(spec)
            && options.registry_auth == HIDDEN
        {
            options.registry_auth = stored_login(specs, image);
        }
    }

    /// Makes a new image of a spec the one that its name has for the stack. The leader knows no owners of images.
    pub(super) fn pin_image(
        &self,
        spec: &mut ServiceSpec,
        stored: Option<&ServiceSpec>,
    ) -> Result<(), String> {
        let reference = image(spec).to_owned();
        if stored.is_some_and(|stored| image(stored) == reference) {
            return self.check_stored_image(spec);
        }
        let name = cluster_image::name(without_digest(&reference)).unwrap_or_default();
        if cluster_image::owner(&name).is_some_and(|(owner, _)| owner != self.stack) {
            return Err(format!(
                "image {name} does not belong to the stack {}",
                self.stack
            ));
        }
        cluster_image::pin(spec.task_mut(), &self.own_images())?;
        self.check_image_id(spec)?;
        // Without a tag, a name such as `cafe` would also match an ID that another stack pushes later.
        if let Some(ContainerSpec { image, .. }) = container_mut(spec)
            && team::images::digits(image) == Some(image.as_str())
            && !team::images::is_id(image)
        {
            image.push_str(":latest");
        }
        Ok(())
    }

    /// Refuses a stored spec that has the ID of another stack's image. Earlier releases have accepted those.
    pub(super) fn check_stored_image(&self, spec: &ServiceSpec) -> Result<(), String> {
        match self
            .images
            .iter()
            .any(|stored| team::images::resolves_to(image(spec), stored))
        {
            true => self.check_image_id(spec),
            false => Ok(()),
        }
    }

    fn check_image_id(&self, spec: &ServiceSpec) -> Result<(), String> {
        let is_own = |found: &ClusterImage| {
            self.own_images()
                .iter()
                .any(|own| cluster_image::id(own) == cluster_image::id(found))
        };
        match team::images::is_allowed(image(spec), &self.images, is_own) {
            true => Ok(()),
            false => Err(format!(
                "the image ID in {} does not belong to the stack {}; write the image as NAME:TAG",
                image(spec),
                self.stack
            )),
        }
    }

    /// Returns the images that the stack may run, with the names that they have for it.
    fn own_images(&self) -> Vec<ClusterImage> {
        let mut images = cluster_image::seen_by(&self.stack, self.images.clone());
        let mut used = None::<BTreeSet<String>>;
        images.retain(|image| {
            let find = || sight::used(&self.snapshot, |stack| stack == self.stack);
            !image.names.is_empty()
                || used
                    .get_or_insert_with(find)
                    .contains(cluster_image::id(image))
        });
        images
    }
}
