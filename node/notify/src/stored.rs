//! Reads the store of this manager, which needs no leader.

use std::{sync::Arc, time::SystemTime};

use skep_model::{
    labels::RESTORED,
    notify::SETTINGS,
    resource::{self, Kind, Record},
};
use skep_proto::{
    Timestamp,
    skep::{NotifySettings, StackRevision, stack_revision::Outcome},
    v1::{Cluster, Resource, Secret},
};
use skep_store::{By, Snapshot};

use crate::sightings::Mutes;

pub(crate) fn record<K: Kind>(snapshot: &Snapshot, name: &str) -> Option<Record<K>> {
    let found = snapshot.find(By::name(&resource::name::<K>(name))).next();
    found.map(Record::of)
}

pub(crate) fn all<K: Kind>(snapshot: &Snapshot) -> impl Iterator<Item = &Arc<Resource>> {
    snapshot.find(By::name_prefix(&resource::name::<K>("")))
}

/// A restored cluster has no receivers until it is resumed. It may be a drill beside the real one.
pub(crate) fn settings(snapshot: &Snapshot) -> NotifySettings {
    let is_restored =
        |cluster: &Arc<Cluster>| cluster.spec().annotations().labels.contains_key(RESTORED);
    let found = record::<NotifySettings>(snapshot, SETTINGS);
    let found = found.filter(|_| !snapshot.all().any(is_restored));
    found.as_deref().cloned().unwrap_or_default()
}

pub(crate) fn mutes(settings: &NotifySettings) -> Mutes {
    let now = Timestamp::from(SystemTime::now()).seconds;
    let running = settings.mutes.iter().filter(|(_, end)| end.seconds > now);
    Mutes(running.map(|(name, _)| name.clone()).collect())
}

pub(crate) fn url(snapshot: &Snapshot, secret_id: &str) -> Option<String> {
    let secret = snapshot.get::<Secret>(secret_id)?;
    String::from_utf8(secret.spec().data.to_vec()).ok()
}

/// Whether a deploy has failed since the version `seen` of the store, which this raises.
pub(crate) fn has_new_failure(snapshot: &Snapshot, seen: &mut u64) -> bool {
    let (before, mut has_failed) = (*seen, false);
    for resource in all::<StackRevision>(snapshot) {
        let version = resource.meta().version().index;
        *seen = version.max(*seen);
        has_failed |=
            version > before && Record::<StackRevision>::of(resource).outcome() == Outcome::Failed;
    }
    has_failed
}
