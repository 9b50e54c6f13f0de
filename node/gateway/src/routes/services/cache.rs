//! The JSON of the last list of all services. Proxies and dashboards ask for it every few seconds, and little changes.
//!
//! Each list is still a call of the control API, so it is as current and as restricted as any other. The call only names
//! the newest version in the cache, and the manager leaves out what is older.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use parking_lot::Mutex;
use skep_proto::{
    known,
    v1::{Meta, Service, list_service_statuses_response::ServiceStatus},
};
use tonic::Status;

use crate::convert;

/// A service in a list.
pub(super) struct Entry {
    pub(super) id: String,
    /// The value of the filter `mode` that matches it.
    pub(super) mode: &'static str,
    meta: Meta,
    /// Its JSON without the closing brace.
    json: Box<[u8]>,
}

impl Entry {
    fn new(service: &Service) -> Self {
        let mut json = json(&convert::service::to_json(service, None));
        json.pop();
        Self {
            id: service.id.clone(),
            mode: super::mode(service),
            meta: *service.meta(),
            json: json.into(),
        }
    }

    /// Appends the JSON of the service.
    pub(super) fn write(&self, status: Option<&ServiceStatus>, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.json);
        if let Some(status) = status {
            out.extend_from_slice(br#","ServiceStatus":"#);
            out.extend(json(&convert::service::status_to_json(status)));
        }
        out.push(b'}');
    }
}

fn json(value: &impl serde::Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("the keys of these objects are strings")
}

/// An answer of the manager.
pub(super) struct Found {
    pub(super) services: Vec<Service>,
    /// See [`known::LEFT_OUT`].
    pub(super) left_out: Option<u64>,
}

/// The services of the last list.
#[derive(Default)]
pub(crate) struct Cache(Mutex<Vec<Arc<Entry>>>);

impl Cache {
    /// Returns the services that `list` finds. Its argument is the value for [`known::VERSION`].
    pub(super) async fn read<F: Future<Output = Result<Found, Status>>>(
        &self,
        list: impl Fn(Option<u64>) -> F,
    ) -> Result<Vec<Arc<Entry>>, Status> {
        let last = self.0.lock().clone();
        let newest = last.iter().map(|it| it.meta.version().index).max();
        let found = list(newest).await?;
        let entries = match found.left_out {
            None => replace(&last, &found.services),
            Some(left_out) => match complete(&last, &found.services, left_out) {
                Some(entries) => entries,
                None => replace(&last, &list(None).await?.services),
            },
        };
        self.0.lock().clone_from(&entries);
        Ok(entries)
    }
}

/// Returns the entries for a whole list.
fn replace(last: &[Arc<Entry>], services: &[Service]) -> Vec<Arc<Entry>> {
    let last: HashMap<_, _> = last.iter().map(|it| (&it.id, it)).collect();
    let entry = |service: &Service| match last.get(&service.id) {
        Some(&entry) if entry.meta == *service.meta() => entry.clone(),
        _ => Arc::new(Entry::new(service)),
    };
    services.iter().map(entry).collect()
}

/// Adds what the manager has left out. `None` if a service was removed, or if the cluster went back to a backup.
fn complete(last: &[Arc<Entry>], new: &[Service], left_out: u64) -> Option<Vec<Arc<Entry>>> {
    let changed: HashSet<_> = new.iter().map(|it| &it.id).collect();
    let unchanged = last.iter().filter(|it| !changed.contains(&it.id));
    let mut entries: Vec<_> = unchanged.cloned().collect();
    (known::checksum(entries.iter().map(|it| &it.meta)) == left_out).then(|| {
        entries.extend(new.iter().map(|it| Arc::new(Entry::new(it))));
        entries.sort_by(|a, b| a.id.cmp(&b.id));
        entries
    })
}

#[cfg(test)]
mod tests {
    use std::{cell::RefCell, future::ready};

    use serde_json::Value;
    use skep_proto::v1::Version;

    use super::*;

    fn service(id: &str, name: &str, index: u64) -> Service {
        let mut service = Service {
            id: id.to_owned(),
            ..Default::default()
        };
        service.meta_mut().version = Some(Version { index });
        service.spec_mut().annotations_mut().name = name.to_owned();
        service
    }

    /// Checks a list of these services, and returns the version that each call has named.
    async fn calls(cache: &Cache, stored: &[Service], leaves_out: bool) -> Vec<Option<u64>> {
        let calls = RefCell::new(Vec::new());
        let list = |known: Option<u64>| {
            calls.borrow_mut().push(known);
            let known = known.filter(|_| leaves_out);
            let is_old = |it: &Service| Some(it.meta().version().index) <= known;
            let (old, services): (Vec<_>, _) = stored.iter().cloned().partition(is_old);
            let left_out = known.map(|_| known::checksum(old.iter().map(Service::meta)));
            ready(Ok(Found { services, left_out }))
        };
        let entries = cache.read(list).await.unwrap();
        assert_eq!(entries.len(), stored.len());
        let running = ServiceStatus {
            running_tasks: 2,
            ..Default::default()
        };
        for (entry, service) in entries.iter().zip(stored) {
            for status in [None, Some(&running)] {
                let mut written = Vec::new();
                entry.write(status, &mut written);
                assert_eq!(
                    serde_json::from_slice::<Value>(&written).unwrap(),
                    serde_json::to_value(convert::service::to_json(service, status)).unwrap()
                );
            }
        }
        calls.into_inner()
    }

    #[tokio::test]
    async fn a_list_shows_new_changed_and_removed_services_with_any_leader() {
        for leaves_out in [true, false] {
            let cache = Cache::default();
            let mut stored = vec![service("b", "web", 5), service("c", "db", 7)];
            assert_eq!(calls(&cache, &stored, leaves_out).await, [None]);
            stored[1] = service("c", "sql", 9);
            stored.insert(0, service("a", "new", 8));
            assert_eq!(calls(&cache, &stored, leaves_out).await, [Some(7)]);
            assert_eq!(calls(&cache, &stored, leaves_out).await, [Some(9)]);
            stored.remove(1);
            assert_eq!(
                calls(&cache, &stored, leaves_out).await.len(),
                1 + usize::from(leaves_out)
            );
        }
    }

    #[tokio::test]
    async fn a_cluster_that_went_back_to_a_backup_is_read_again() {
        let cache = Cache::default();
        calls(&cache, &[service("a", "after", 9)], true).await;
        let restored = [service("a", "before", 4)];
        assert_eq!(calls(&cache, &restored, true).await, [Some(9), None]);
    }
}
