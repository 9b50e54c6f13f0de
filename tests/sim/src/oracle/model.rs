//! A model of the store: plain maps with the history of every object.

use std::collections::{BTreeMap, HashMap};

use prost::Message as _;
use skep_proto::v1::{InternalRaftRequest, StoreActionKind, store_action::Target};
use skep_store::{AnyObject, Change, Object as _};

use crate::{
    Violation, broken,
    digest::{self, Key},
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Create,
    Update,
    Remove,
}

/// A change of one object by one entry.
#[derive(Clone, Debug)]
pub(crate) struct Altered {
    pub(crate) action: Action,
    pub(crate) key: Key,
    /// The hash of the new object, or of the removed one.
    pub(crate) hash: u64,
    /// The number of the client's operation, if the object contains it.
    pub(crate) operation: Option<u64>,
    /// The nodes to which the object belonged before and belongs now.
    pub(crate) nodes: Vec<String>,
}

/// Values with the index of the entry that has set them, oldest first.
type Past<T> = Vec<(u64, Option<T>)>;

#[derive(Debug, Default)]
pub(super) struct Model {
    pub(super) objects: BTreeMap<Key, AnyObject>,
    /// The changes since the last call of `Oracle::take_changes`.
    pub(super) changes: Vec<Change>,
    digest: u64,
    versions: HashMap<Key, Past<u64>>,
    /// Configs by name.
    names: HashMap<String, Past<String>>,
    /// The highest version that each object ever had, and the index of the entry that has set it.
    highest: HashMap<Key, (u64, u64)>,
}

fn at<T>(past: Option<&Past<T>>, index: u64) -> Option<&T> {
    let past = past?;
    let after = past.partition_point(|(made, _)| *made <= index);
    past.get(after.checked_sub(1)?)?.1.as_ref()
}

impl Model {
    pub(super) fn digest(&self) -> u64 {
        self.digest
    }

    pub(super) fn version_at(&self, key: &Key, index: u64) -> Option<u64> {
        at(self.versions.get(key), index).copied()
    }

    pub(super) fn named_at(&self, name: &str, index: u64) -> Option<&str> {
        at(self.names.get(name), index).map(String::as_str)
    }

    /// Applies a committed transaction. All its actions must be valid.
    pub(super) fn apply(&mut self, index: u64, data: &[u8]) -> Result<Vec<Altered>, Violation> {
        let rule = "committed transactions are valid";
        let Ok(request) = InternalRaftRequest::decode(data) else {
            return broken(rule, format!("entry {index} does not decode"));
        };
        let mut altered = Vec::new();
        for action in request.action {
            let kind = action.action();
            let Some(object) = action.target.and_then(object) else {
                return broken(
                    rule,
                    format!("entry {index} has an action without an object"),
                );
            };
            let key = digest::key(&object);
            let old = self.objects.get(&key).cloned();
            let action = match (kind, old.is_some()) {
                (StoreActionKind::StoreActionCreate, false) => Action::Create,
                (StoreActionKind::StoreActionUpdate, true) => Action::Update,
                (StoreActionKind::StoreActionRemove, true) => Action::Remove,
                _ => {
                    let what = format!("entry {index}: {kind:?} of {key:?} is impossible");
                    return broken(rule, what);
                }
            };
            let nodes = [old.as_ref(), Some(&object)].into_iter().flatten();
            let nodes = nodes.filter_map(digest::node).map(str::to_owned).collect();
            let hash = digest::of_any(&object);
            let operation = operation(&object).filter(|_| action != Action::Remove);
            self.changes.push(match (action, old.clone()) {
                (Action::Remove, _) => Change::Remove(object.clone()),
                (_, Some(old)) => Change::Update {
                    old,
                    new: object.clone(),
                },
                (_, None) => Change::Create(object.clone()),
            });
            self.put(index, action, &key, old, object)?;
            altered.push(Altered {
                action,
                key,
                hash,
                operation,
                nodes,
            });
        }
        Ok(altered)
    }

    fn put(
        &mut self,
        index: u64,
        action: Action,
        key: &Key,
        old: Option<AnyObject>,
        object: AnyObject,
    ) -> Result<(), Violation> {
        if let Some(old) = old {
            self.digest = self.digest.wrapping_sub(digest::of_any(&old));
            self.name(index, key, &old, None)?;
        }
        let version = object.version();
        if action == Action::Remove {
            self.objects.remove(key);
            self.versions
                .entry(key.clone())
                .or_default()
                .push((index, None));
            return Ok(());
        }
        let (highest, by) = self.highest.entry(key.clone()).or_default();
        // A transaction that changes an object twice gives it the same version twice.
        let grows = version > *highest || (version == *highest && *by == index);
        if !grows || version > index {
            return broken(
                "versions grow and never repeat",
                format!("entry {index} gives {key:?} version {version}, entry {by} gave {highest}"),
            );
        }
        (*highest, *by) = (version, index);
        self.name(index, key, &object, Some(key.1.clone()))?;
        self.versions
            .entry(key.clone())
            .or_default()
            .push((index, Some(version)));
        self.digest = self.digest.wrapping_add(digest::of_any(&object));
        self.objects.insert(key.clone(), object);
        Ok(())
    }

    /// Records that a config gets or loses its name. It loses the name if there is no `owner`.
    fn name(
        &mut self,
        index: u64,
        key: &Key,
        object: &AnyObject,
        owner: Option<String>,
    ) -> Result<(), Violation> {
        let AnyObject::Config(config) = object else {
            return Ok(());
        };
        let past = self.names.entry(config.name().to_owned()).or_default();
        let present = past.last().and_then(|(_, owner)| owner.clone());
        if owner.is_some() && present.is_some() {
            return broken(
                "names are unique",
                format!("entry {index} gives {key:?} the name {:?}", config.name()),
            );
        }
        past.push((index, owner));
        Ok(())
    }
}

fn object(target: Target) -> Option<AnyObject> {
    Some(match target {
        Target::Config(object) => object.into(),
        Target::Task(object) => skep_store::Task::from(object).into(),
        Target::Node(object) => object.into(),
        Target::Cluster(object) => object.into(),
        Target::Service(object) => object.into(),
        Target::Network(object) => object.into(),
        Target::Resource(object) => object.into(),
        Target::Extension(object) => object.into(),
        // The simulator writes no other types of object.
        _ => return None,
    })
}

/// Returns the number of the client's operation that has written an object.
fn operation(object: &AnyObject) -> Option<u64> {
    match object {
        AnyObject::Config(config) => {
            let number = config.spec().data.first_chunk()?;
            Some(u64::from_be_bytes(*number))
        }
        // The tasks of clients belong to no service.
        AnyObject::Task(task) if task.service_id.is_empty() => Some(task.slot),
        _ => None,
    }
}
