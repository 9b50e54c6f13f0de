//! Stacks that remove themselves, such as previews. The leader calls [`remove_if_due`].

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, SystemTime},
};

use skep_client::{Client, resources};
use skep_model::{
    features::PREVIEWS,
    labels::{NEAR, STACK},
    resource::{self, Kind as _},
    service::container,
    stack::expiry::deadline,
    team::is_volume_of,
    volume::{self, directory},
};
use skep_proto::{
    skep::ListLocalVolumesRequest,
    v1::{ListResourcesRequest, list_resources_request::Filters},
};
use skep_proto_internal::expiry::StackExpiry;

use crate::{
    Error, Lock, Removal, State,
    retry::outlast,
    state::has_old_manager,
    teardown::{self, Purge},
    volumes_of,
};

/// Returns the time at which each stack expires.
///
/// # Errors
/// Fails if the managers cannot be reached.
pub async fn deadlines(client: &Client) -> Result<BTreeMap<String, SystemTime>, Error> {
    let filters = Some(Filters {
        kind: StackExpiry::NAME.to_owned(),
        ..Default::default()
    });
    let found = client
        .control()
        .list_resources(ListResourcesRequest { filters })
        .await?;
    let prefix = resource::name::<StackExpiry>("");
    let records = found.into_inner().resources.into_iter();
    Ok(records
        .filter_map(|record| {
            Some((
                record.annotations().name.strip_prefix(&prefix)?.to_owned(),
                deadline(&record)?,
            ))
        })
        .collect())
}

/// Refuses a deploy whose data would get an expiry that was meant for a failed or earlier preview.
pub(crate) fn check_inherited(state: &State, is_adoption: bool) -> Result<(), Error> {
    let stack = &state.stack;
    match state.expiry.is_some() && (is_adoption || !state.has_stack()) {
        true => Err(Error::Refused(format!(
            "{stack} and its data would be removed, because an earlier deploy had --expires; \
             an admin can cancel that with `swarmctl stack expire {stack} --never`. For a preview, add --expires again"
        ))),
        false => Ok(()),
    }
}

/// Refuses an expiry if the stack exists without one, or a leader would not remove it.
pub(crate) fn check(state: &State) -> Result<(), Error> {
    let stack = &state.stack;
    if state.expiry.is_none() && state.has_stack() {
        return Err(Error::Refused(format!(
            "{stack} was created without --expires, or an admin has cancelled its expiry; leave the flag out, or choose another --name"
        )));
    }
    match has_old_manager(&state.nodes, PREVIEWS) {
        true => Err(Error::Refused("--expires is not possible, because a manager is a Docker engine or has an older swarmd".to_owned())),
        false => Ok(()),
    }
}

/// Restarts the time of a stack that has an expiry, and returns that time. `lifetime` replaces the stored one.
///
/// # Errors
/// Fails if the managers cannot be reached.
pub async fn renew(
    client: &Client,
    stack: &str,
    lifetime: Option<Duration>,
) -> Result<Option<Duration>, Error> {
    let renew = |expiry: &mut StackExpiry| {
        expiry.lifetime = expiry.lifetime.map(|stored| {
            lifetime
                .and_then(|time| time.try_into().ok())
                .unwrap_or(stored)
        });
        expiry.renewals = expiry.renewals.wrapping_add(1);
        expiry.lifetime.is_some()
    };
    let renewed = outlast(|_| resources::change_if(client, stack, Some(stack), renew)).await?;
    Ok(renewed.lifetime.and_then(|time| time.try_into().ok()))
}

/// Gives a new stack its expiry. The caller has the lock.
///
/// # Errors
/// Also fails if the stack exists without an expiry.
pub async fn create(client: &Client, state: &State, lifetime: Duration) -> Result<(), Error> {
    check(state)?;
    let list = |_| async {
        client
            .local_volumes()
            .list_local_volumes(ListLocalVolumesRequest::default())
            .await
    };
    let names = outlast(list)
        .await?
        .into_inner()
        .volumes
        .into_iter()
        .map(|copy| copy.name);
    let older = BTreeSet::from_iter(names.filter(|name| is_volume_of(name, &state.stack)));
    let lifetime = lifetime
        .try_into()
        .map_err(|_| Error::Refused("the time of --expires is too long".to_owned()))?;
    let create = |expiry: &mut StackExpiry| {
        if expiry.lifetime.replace(lifetime).is_none() {
            expiry.older_volumes = older.iter().cloned().collect();
        }
    };
    outlast(|_| resources::change(client, &state.stack, Some(&state.stack), create))
        .await
        .map(drop)
}

/// Returns the data that an expired stack has created, and that no other one uses.
pub(crate) fn purge(state: &State, expiry: &StackExpiry) -> Purge {
    let others = state.services.iter().map(|service| service.spec());
    let others = others.filter(|spec| spec.annotations().labels.get(STACK) != Some(&state.stack));
    let used = Vec::from_iter(others.flat_map(|spec| {
        let mounted = volume::named(spec.task()).map(|mount| mount.source.clone());
        mounted.chain(NEAR.get(&spec.annotations().labels))
    }));
    // The name of a slot's volume has a template.
    let is_used = |name: &str| {
        used.iter().any(|source| {
            source
                .split_once("{{")
                .map_or(source == name, |(start, _)| name.starts_with(start))
        })
    };
    let own = volumes_of(state)
        .into_iter()
        .filter(|copy| is_volume_of(&copy.name, &state.stack));
    let (kept, volumes): (Vec<_>, Vec<_>) = own
        .cloned()
        .partition(|copy| expiry.older_volumes.contains(&copy.name) || is_used(&copy.name));
    Purge {
        volumes,
        // A database needs its password.
        variables: kept.is_empty() && expiry.older_volumes.is_empty() && !writes_elsewhere(state),
    }
}

/// Whether a stack has had a writable host directory, external volume, or volume with a name of its own.
fn writes_elsewhere(state: &State) -> bool {
    let containers = state.all_specs().filter_map(|spec| container(spec.task()));
    let mut mounts = containers
        .flat_map(|container| &container.mounts)
        .filter(|mount| !mount.readonly);
    mounts.any(|mount| match directory::of(mount) {
        Some(path) => directory::name(path).is_some(),
        None if mount.source.is_empty() => false,
        None => !state.declares(mount) || !is_volume_of(&mount.source, &state.stack),
    })
}

/// Removes a stack whose time has passed. Returns `None` if a deploy has renewed it, or an admin has cancelled that.
///
/// # Errors
/// Also fails while another command has the lock. A later call continues.
pub async fn remove_if_due(client: &Client, stack: &str) -> Result<Option<Removal>, Error> {
    let lock = Lock::new(client, stack, "the expiry".to_owned());
    lock.take(&mut drop).await?;
    let work = async {
        let state = State::read(client, stack).await?;
        let is_due = deadlines(client)
            .await?
            .get(stack)
            .is_some_and(|time| *time <= SystemTime::now());
        match state.expiry.as_ref().filter(|_| is_due) {
            Some(expiry) => teardown::run(client, stack, Some(&purge(&state, expiry)), true, &lock)
                .await
                .map(Some),
            None => Ok(None),
        }
    };
    let result = lock.keep_during(Box::pin(work)).await;
    lock.release().await;
    result
}
