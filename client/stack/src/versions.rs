//! The versions of a stack's secrets and configs. Their content cannot change, so new content gets the next name:
//! `db`, `db-v2`, `db-v3`.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use futures_util::future::try_join_all;
use skep_client::Client;
use skep_compose::{Payload, PayloadKind, Stack};
use skep_model::{
    cluster_image,
    reason::Conflict,
    rotation,
    routes::settings::{password_secrets, rename_passwords},
    service::container,
    stack::DEPLOYED,
    team,
};
use skep_proto::{
    skep::ClusterImage,
    v1::{Secret, SecretSpec, ServiceSpec, UpdateSecretRequest, Version, task_spec::Runtime},
};

use crate::{
    Error, image_names,
    retry::outlast,
    state::{State, Stored},
};

/// The data of the secrets that a command has compared, by their IDs. The data of a secret cannot change.
#[derive(Default)]
pub(crate) struct KnownSecrets(BTreeMap<String, Vec<u8>>);

impl fmt::Debug for KnownSecrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

/// Returns the name of the stored version that has the content of each secret and config of a stack.
pub(crate) async fn find_all(
    client: &Client,
    state: &State,
    stack: &Stack,
    known: &mut KnownSecrets,
) -> Result<Vec<Option<String>>, Error> {
    let earlier = &*known;
    let find = |payload| outlast(move |_| find(client, state, payload, earlier));
    let found = try_join_all(stack.payloads.iter().map(find)).await?;
    for (payload, version) in stack.payloads.iter().zip(&found) {
        if let Some(version) = version.filter(|it| it.kind == PayloadKind::Secret) {
            known
                .0
                .insert(version.id.to_owned(), payload.spec.data.to_vec());
        }
    }
    let name = |version: Stored<'_>| version.annotations.name.clone();
    Ok(found.into_iter().map(|version| version.map(name)).collect())
}

/// Makes the specs refer to the stored `images`.
pub(crate) fn pin_images(
    state: &State,
    stack: &mut Stack,
    images: &[ClusterImage],
) -> Result<(), Error> {
    let built = BTreeSet::from_iter(stack.builds.iter().map(|build| build.image.clone()));
    let specs = stack.spec.services.iter().map(|service| service.spec());
    let mut pushed = specs.filter(|spec| {
        container(spec.task()).is_some_and(|container| !built.contains(&container.image))
    });
    if let Some(error) = pushed.find_map(|spec| image_of_team(state, spec)) {
        return Err(Error::mistakes(vec![error]));
    }
    for spec in stack.specs_mut() {
        let is_built =
            container(spec.task()).is_some_and(|container| built.contains(&container.image));
        if !is_built && image_names::keeps_registry(state, spec) {
            continue;
        }
        match cluster_image::pin(spec.task_mut(), images) {
            Err(missing) if !is_built => return Err(Error::mistakes(vec![missing])),
            _ => {}
        }
    }
    Ok(())
}

/// Returns an error if a service with more rights than its stack would get an image that the stack's deployers have
/// pushed. They could otherwise wait for the deploy of an admin.
fn image_of_team(state: &State, spec: &ServiceSpec) -> Option<String> {
    let name = cluster_image::name(&container(spec.task())?.image)
        .filter(|name| state.has_own_image(name))?;
    // An admin has already given the service this very image, for example by building it.
    let running = state
        .service(&spec.annotations().name)
        .map(|stored| stored.spec());
    let approved = running
        .filter(|stored| team::check_service(stored, &state.stack).is_err())
        .and_then(|stored| cluster_image::of_task(stored.task()));
    if state
        .images
        .iter()
        .any(|image| image.names.contains(&name) && Some(cluster_image::id(image)) == approved)
    {
        return None;
    }
    let mut networks = spec
        .task()
        .networks
        .iter()
        .filter_map(|network| state.network(&network.target));
    let mut payloads = references(spec).filter_map(|(kind, name)| state.payload(kind, name));
    let has_more = team::check_service(spec, &state.stack).is_err()
        || networks.any(|network| {
            !state.owns(network.spec().annotations()) && !state.shared.contains(&network.id)
        })
        || payloads.any(|stored| !state.owns(stored.annotations));
    let (service, whole) = (
        &spec.annotations().name,
        cluster_image::in_stack(&state.stack, &name),
    );
    has_more.then(|| format!(
        "{service} has more permissions than the deployers of its stack, who have pushed an image {name}; an admin \
         of the cluster can run it as `image: {whole}`, or remove it with `swarmctl image rm {whole}`"
    ))
}

/// Returns the name of the stored version with this content.
async fn find<'a>(
    client: &Client,
    state: &'a State,
    payload: &Payload,
    known: &KnownSecrets,
) -> Result<Option<Stored<'a>>, Error> {
    for version in candidates(state, payload) {
        let secret = state.secrets.iter().find(|secret| secret.id == version.id);
        let is_same = match (secret, known.0.get(version.id)) {
            (None, _) => true,
            (Some(_), Some(data)) => data[..] == payload.spec.data[..],
            (Some(secret), None) => has_data(client, secret, &payload.spec).await?,
        };
        if is_same {
            return Ok(Some(version));
        }
    }
    Ok(None)
}

/// Returns the stored versions that equal a payload, apart from the data of secrets. The best one is first.
pub(crate) fn candidates<'a>(state: &'a State, payload: &Payload) -> Vec<Stored<'a>> {
    let wanted = &payload.spec;
    let secrets = state.secrets.iter().filter(|secret| {
        (&secret.spec().templating, &secret.spec().driver) == (&wanted.templating, &wanted.driver)
    });
    let configs = state.configs.iter().filter(|config| {
        (&config.spec().templating, &config.spec().data) == (&wanted.templating, &wanted.data)
    });
    let equal: BTreeSet<&str> = secrets
        .map(|secret| &*secret.id)
        .chain(configs.map(|config| &*config.id))
        .collect();
    let mut versions = Vec::from_iter(state.payloads().filter(|stored| {
        stored.kind == payload.kind
            && equal.contains(stored.id)
            && state.owns(stored.annotations)
            && is_version_of(&stored.annotations.name, &wanted.annotations().name)
    }));
    let used = state
        .own_services()
        .flat_map(|service| references(service.spec()));
    let used: BTreeSet<_> = used.map(|(_, name)| name).collect();
    // After a rotation by hand, two versions can be equal. The one in use needs no update.
    versions.sort_by_key(|stored| {
        let name = &*stored.annotations.name;
        (!used.contains(name), Reverse(rotation::split(name).1))
    });
    versions
}

/// Asks the leader whether a secret has this data. No manager returns the data, and a stored hash would let everybody
/// who lists secrets guess it. An update with other data is refused for that reason. One with the same data is refused
/// next, for its impossible version. So nothing is written.
async fn has_data(client: &Client, secret: &Secret, wanted: &SecretSpec) -> Result<bool, Error> {
    let request = UpdateSecretRequest {
        secret_id: secret.id.clone(),
        secret_version: Some(Version { index: u64::MAX }),
        spec: Some(SecretSpec {
            data: wanted.data.clone(),
            ..secret.spec().clone()
        }),
    };
    match client.control().update_secret(request).await {
        Err(status) => match Conflict::of(status.message()) {
            Some(Conflict::Version) => Ok(true),
            Some(Conflict::Content) => Ok(false),
            _ => Err(status.into()),
        },
        Ok(_) => Err(Error::answer(
            "success for an update with an impossible version",
        )),
    }
}

fn is_version_of(name: &str, first: &str) -> bool {
    name == first || rotation::split(name).0 == first
}

/// Returns the version of a secret that the stack uses. Without services, that is the newest one.
fn present<'a>(state: &'a State, payload: &Payload) -> Option<&'a str> {
    let used = BTreeSet::from_iter(
        state
            .own_services()
            .flat_map(|service| references(service.spec())),
    );
    let own = state
        .payloads()
        .filter(|stored| stored.kind == payload.kind && state.owns(stored.annotations));
    let names = own.map(|stored| &*stored.annotations.name);
    let versions = names.filter(|name| is_version_of(name, &payload.spec.annotations().name));
    versions.max_by_key(|name| {
        (
            used.contains(&(payload.kind, *name)),
            rotation::split(name).1,
        )
    })
}

/// Makes the specs refer to the versions of their secrets and configs, and leaves only the missing versions in the
/// payloads. `found` has the stored version of each payload. Returns warnings.
pub(crate) fn rename(
    state: &State,
    stack: &mut Stack,
    mut found: Vec<Option<String>>,
) -> Result<Vec<String>, Error> {
    let (mut warnings, mut errors) = (Vec::new(), Vec::new());
    for (position, problem) in std::mem::take(&mut stack.missing) {
        found[position] = present(state, &stack.payloads[position]).map(str::to_owned);
        match &found[position] {
            Some(name) => warnings.push(format!("{problem}, so the secret {name} stays as it is")),
            None => errors.push(problem),
        }
    }
    if !errors.is_empty() {
        return Err(Error::mistakes(errors));
    }
    let declared = Vec::from_iter(
        stack
            .payloads
            .iter()
            .map(|payload| (payload.kind, payload.spec.annotations().name.clone())),
    );
    let (mut names, mut new) = (Vec::new(), Vec::<Payload>::new());
    for (mut payload, found) in stack.payloads.drain(..).zip(found) {
        names.push(found.unwrap_or_else(|| {
            let kind = payload.kind;
            let stored = state.payloads().filter(|stored| stored.kind == kind);
            let stored = stored.map(|stored| stored.annotations);
            let planned = new.iter().filter(|other| other.kind == kind);
            let planned = planned.map(|other| other.spec.annotations());
            let annotations = payload.spec.annotations_mut();
            let first = annotations.name.to_lowercase();
            let taken = stored
                .chain(planned)
                .map(|it| it.name.to_lowercase())
                .filter(|it| is_version_of(it, &first));
            if let Some(newest) = taken
                .map(|it| {
                    if it == first {
                        1
                    } else {
                        rotation::split(&it).1
                    }
                })
                .max()
            {
                annotations.name = format!("{}-v{}", annotations.name, newest.saturating_add(1));
            }
            annotations
                .labels
                .insert(DEPLOYED.to_owned(), String::new());
            let name = annotations.name.clone();
            new.push(payload);
            name
        }));
    }
    stack.payloads = new;
    for spec in stack.specs_mut() {
        rename_passwords(spec, |name| {
            let position = declared
                .iter()
                .position(|(kind, own)| *kind == PayloadKind::Secret && own == name)?;
            names.get(position).cloned()
        });
    }
    let specs = stack.specs_mut();
    for (_, id, name) in specs.flat_map(references_mut) {
        if let Some(version) = std::mem::take(id)
            .parse()
            .ok()
            .and_then(|it: usize| names.get(it))
        {
            name.clone_from(version);
        }
    }
    Ok(warnings)
}

/// Returns the kind and the name of each reference.
pub(crate) fn references(spec: &ServiceSpec) -> impl Iterator<Item = (PayloadKind, &str)> {
    let passwords = password_secrets(spec).map(|name| (PayloadKind::Secret, name));
    let files = container(spec.task()).into_iter().flat_map(|it| {
        let secrets = it
            .secrets
            .iter()
            .map(|it| (PayloadKind::Secret, it.secret_name.as_str()));
        secrets.chain(
            it.configs
                .iter()
                .map(|it| (PayloadKind::Config, it.config_name.as_str())),
        )
    });
    files.chain(passwords)
}

/// Returns the kind, the ID and the name of each reference of the container.
pub(crate) fn references_mut(
    spec: &mut ServiceSpec,
) -> Vec<(PayloadKind, &mut String, &mut String)> {
    let Some(Runtime::Container(it)) = &mut spec.task_mut().runtime else {
        return Vec::new();
    };
    let secrets = it
        .secrets
        .iter_mut()
        .map(|it| (PayloadKind::Secret, &mut it.secret_id, &mut it.secret_name));
    secrets
        .chain(
            it.configs
                .iter_mut()
                .map(|it| (PayloadKind::Config, &mut it.config_id, &mut it.config_name)),
        )
        .collect()
}

/// Returns the [`deployed`] secrets and configs that nothing needs. One that a user has created for the stack stays.
pub(crate) fn unneeded(state: &State) -> Vec<Stored<'_>> {
    let stored = state
        .services
        .iter()
        .flat_map(|it| it.spec.iter().chain(&it.previous_spec));
    let services = state
        .history
        .iter()
        .flat_map(|it| &it.spec)
        .flat_map(|it| &it.services);
    let all = stored
        .chain(services.flat_map(|it| &it.spec))
        .flat_map(references);
    let needed: BTreeSet<_> = all.collect();
    let mut unneeded = deployed(state);
    unneeded.retain(|stored| !needed.contains(&(stored.kind, &*stored.annotations.name)));
    unneeded
}

/// Returns the secrets and configs that a deploy has created, and the earlier versions of them.
pub(crate) fn deployed(state: &State) -> Vec<Stored<'_>> {
    let own = || {
        state
            .payloads()
            .filter(|stored| state.owns(stored.annotations))
    };
    let deployed = own().filter(|stored| stored.annotations.labels.contains_key(DEPLOYED));
    let deployed = deployed.flat_map(
        |Stored {
             kind, annotations, ..
         }| {
            [
                (kind, &*annotations.name),
                (kind, rotation::split(&annotations.name).0),
            ]
        },
    );
    let deployed: BTreeSet<_> = deployed.collect();
    Vec::from_iter(
        own().filter(|stored| deployed.contains(&(stored.kind, &*stored.annotations.name))),
    )
}
