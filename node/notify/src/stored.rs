//! Reads the store of this manager, which needs no leader.

use std::{sync::Arc, time::SystemTime};

use skep_model::{
    drill,
    labels::RESTORED,
    notify::SETTINGS,
    resource::{self, Kind, Record},
};
use skep_proto::{
    Timestamp,
    skep::{DeliveryRecord, NotifySettings, StackRevision, stack_revision::Outcome},
    v1::{Cluster, Resource, Secret},
};
use skep_store::{By, Snapshot};

use crate::sightings::Mutes;

pub(crate) fn record<K: Kind>(snapshot: &Snapshot, name: &str) -> Option<Record<K>> {
    let found = snapshot.find(By::name(&resource::name::<K>(name))).next();
    found.map(Record::of)
}

fn all<K: Kind>(snapshot: &Snapshot) -> impl Iterator<Item = &Arc<Resource>> {
    snapshot.find(By::name_prefix(&resource::name::<K>("")))
}

/// A restored cluster has no receivers until it is resumed, because its original may still run. A drill never has any.
pub(crate) fn settings(snapshot: &Snapshot) -> NotifySettings {
    let is_restored = |cluster: &Arc<Cluster>| {
        cluster.spec().annotations().labels.contains_key(RESTORED)
            || drill::original(cluster).is_some()
    };
    let found = record::<NotifySettings>(snapshot, SETTINGS);
    let found = found.filter(|_| !snapshot.all().any(is_restored));
    found.as_deref().cloned().unwrap_or_default()
}

pub(crate) fn has_receiver(settings: &NotifySettings, secret_id: &str) -> bool {
    settings
        .receivers
        .values()
        .any(|receiver| receiver.secret_id == secret_id)
}

/// Returns the names of the records whose receivers were removed.
pub(crate) fn orphans(snapshot: &Snapshot) -> Vec<String> {
    let prefix = resource::name::<DeliveryRecord>("");
    let names = all::<DeliveryRecord>(snapshot);
    let names = names.filter_map(|record| record.annotations().name.strip_prefix(&prefix));
    let settings = record(snapshot, SETTINGS);
    names
        .filter(|id| is_removed(settings.as_ref(), id))
        .map(str::to_owned)
        .collect()
}

/// The settings of a newer version may have any receiver.
fn is_removed(settings: Option<&Record<NotifySettings>>, secret_id: &str) -> bool {
    settings.is_none_or(|settings| {
        settings
            .value()
            .is_ok_and(|settings| !has_receiver(settings, secret_id))
    })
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

#[cfg(test)]
mod tests {
    use skep_proto::skep::Receiver;

    use super::*;

    #[test]
    fn a_record_goes_only_if_its_receiver_is_known_to_be_removed() {
        let receiver = Receiver {
            secret_id: "kept".into(),
            ..Default::default()
        };
        let settings = NotifySettings {
            receivers: [("phone".into(), receiver)].into(),
            ..Default::default()
        };
        let mut stored = resource::new(SETTINGS.into(), &settings, None);
        let known = Record::of(&Arc::new(stored.clone()));
        assert!(!is_removed(Some(&known), "kept") && is_removed(Some(&known), "other"));
        assert!(is_removed(None, "kept"));
        stored.payload.as_mut().unwrap().type_url.push('0');
        assert!(!is_removed(Some(&Record::of(&Arc::new(stored))), "other"));
    }
}
