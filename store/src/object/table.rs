//! Tables of objects.
//!
//! A table has two persistent maps: the objects by ID, and an ordered set of index keys. Only an
//! index that is used often on large tables has keys ([`Index::keeps`]), because every manager must
//! maintain them. Other queries search all objects.

use std::{borrow::Cow, panic::resume_unwind, sync::Arc, thread};

use imbl::{OrdMap, OrdSet};
use skep_proto::v1::{
    Cluster, Config, Extension, Network, Node, Resource, Secret, Service, Volume,
};

use crate::{By, Error, Index, Kind, Object, Task, by::Value, text::Text};

/// All tables. A clone shares all data and costs a few pointer copies.
#[derive(Clone, Debug, Default)]
pub struct Tables {
    pub(crate) nodes: Table<Node>,
    pub(crate) services: Table<Service>,
    pub(crate) tasks: Table<Task>,
    pub(crate) networks: Table<Network>,
    pub(crate) clusters: Table<Cluster>,
    pub(crate) secrets: Table<Secret>,
    pub(crate) configs: Table<Config>,
    pub(crate) resources: Table<Resource>,
    pub(crate) extensions: Table<Extension>,
    pub(crate) volumes: Table<Volume>,
}

/// One index key. Keys are ordered by index, then value, then slot, then ID.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    index: Index,
    value: Text,
    slot: u32,
    id: Text,
}

/// The objects of one kind.
#[derive(Clone, Debug)]
pub struct Table<T> {
    objects: OrdMap<Text, Stored<T>>,
    keys: OrdSet<Key>,
}

/// An object in a table. Two versions of a table share most objects, so a comparison looks at the pointers first.
#[derive(Clone, Debug)]
pub(crate) struct Stored<T>(pub(crate) Arc<T>);

impl<T: PartialEq> PartialEq for Stored<T> {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0) || self.0 == other.0
    }
}

impl<T> Default for Table<T> {
    fn default() -> Self {
        Self {
            objects: OrdMap::new(),
            keys: OrdSet::new(),
        }
    }
}

type Found<'a, 'b, T> = Box<dyn Iterator<Item = &'a Arc<T>> + Send + 'b>;

impl<T: Object> Table<T> {
    pub(crate) fn get(&self, id: &str) -> Option<&Arc<T>> {
        self.at(&Text::from(id))
    }

    fn at(&self, id: &Text) -> Option<&Arc<T>> {
        Some(&self.objects.get(id)?.0)
    }

    /// Returns all objects, ordered by ID.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Arc<T>> + Send {
        self.objects.values().map(|object| &object.0)
    }

    pub(crate) fn objects(&self) -> &OrdMap<Text, Stored<T>> {
        &self.objects
    }

    /// Returns a table without index keys. It shares the objects if they are of one of `kinds`, and is empty otherwise.
    pub(crate) fn baseline(&self, kinds: &[Kind]) -> Self {
        let objects = kinds.contains(&T::KIND).then(|| self.objects.clone());
        Self {
            objects: objects.unwrap_or_default(),
            keys: OrdSet::new(),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.objects.len()
    }

    pub(crate) fn find<'a: 'b, 'b>(&'a self, by: By<'b>) -> Found<'a, 'b, T> {
        match by {
            By::All => Box::new(self.all()),
            By::IdPrefix(prefix) => Box::new(
                self.objects
                    .range(Text::from(prefix)..)
                    .take_while(move |(id, _)| id.as_bytes().starts_with(prefix.as_bytes()))
                    .map(|(_, object)| &object.0),
            ),
            By::Slot(service_id, slot) => {
                let wanted = Value::Slot(service_id, slot);
                let (value, slot) = wanted.to_key();
                let keys = self.from(Index::Service, value.clone(), slot);
                let keys = keys.take_while(move |key| {
                    (key.index, key.slot) == (Index::Service, slot) && key.value == value
                });
                let found = keys.filter_map(|key| self.at(&key.id));
                Box::new(found.filter(move |it| {
                    slot < u32::MAX || values(&***it).contains(&(Index::Service, wanted))
                }))
            }
            By::Is(index, value) if index.keeps(Value::Exact(&value)) => {
                let value = Text::from(&*value);
                Box::new(
                    self.from(index, value.clone(), 0)
                        .take_while(move |key| key.index == index && key.value == value)
                        .filter_map(|key| self.at(&key.id)),
                )
            }
            By::StartsWith(index, prefix) if index.is_kept() => Box::new(
                self.from(index, Text::from(&*prefix), 0)
                    .take_while(move |key| {
                        key.index == index && key.value.as_bytes().starts_with(prefix.as_bytes())
                    })
                    .filter_map(|key| self.at(&key.id)),
            ),
            By::Is(index, value) => self.search(index, move |own| *own == *value),
            By::StartsWith(index, prefix) => {
                self.search(index, move |own| own.starts_with(&*prefix))
            }
        }
    }

    fn from(
        &self,
        index: Index,
        value: Text,
        slot: u32,
    ) -> impl Iterator<Item = &Key> + Send + use<'_, T> {
        let id = Text::from("");
        self.keys.range(
            Key {
                index,
                value,
                slot,
                id,
            }..,
        )
    }

    /// Searches all objects for those whose value in `index` is `wanted`.
    fn search<'a: 'b, 'b>(
        &'a self,
        index: Index,
        wanted: impl Fn(Cow<'_, str>) -> bool + Send + 'b,
    ) -> Found<'a, 'b, T> {
        Box::new(self.all().filter(move |object| {
            let mut found = false;
            object.index(&mut |own, value| found |= own == index && wanted(value.to_str()));
            if index == Index::Custom {
                let indices = &object.annotations().indices;
                found |= indices
                    .iter()
                    .any(|own| wanted(format!("{}\0{}", own.key, own.val).into()));
            }
            found
        }))
    }

    /// Fails with [`Error::NameConflict`] if another object has the same name.
    pub(crate) fn check_name(&self, object: &T) -> Result<(), Error> {
        if !T::UNIQUE_NAMES {
            return Ok(());
        }
        let first = key((Index::Name, Value::NoCase(object.name())), &Text::from(""));
        let holder = self.keys.get_next(&first);
        match holder.filter(|key| key.index == first.index && key.value == first.value) {
            Some(key) if key.id.as_bytes() != object.id().as_bytes() => Err(Error::NameConflict),
            _ => Ok(()),
        }
    }

    /// Inserts `object` and returns the object with the same ID that it replaces, if any.
    pub(crate) fn put(&mut self, object: Arc<T>) -> Option<Arc<T>> {
        let id = Text::from(object.id());
        let old = self
            .objects
            .insert(id.clone(), Stored(object.clone()))
            .map(|old| old.0);
        let new_values = values(&*object);
        let old_values = old.as_ref().map_or_else(Vec::new, |old| values(&**old));
        for value in &old_values {
            if !new_values.contains(value) {
                self.keys.remove(&key(*value, &id));
            }
        }
        for value in new_values {
            if !old_values.contains(&value) {
                self.keys.insert(key(value, &id));
            }
        }
        old
    }

    pub(crate) fn remove(&mut self, id: &str) -> Option<Arc<T>> {
        let id = Text::from(id);
        let Stored(old) = self.objects.remove(&id)?;
        for value in values(&*old) {
            self.keys.remove(&key(value, &id));
        }
        Some(old)
    }

    /// Builds a table from the objects of all `parts`. If several have the same ID, the last one
    /// wins.
    pub(crate) fn of(parts: Vec<Part<T>>) -> Self {
        let mut objects = Vec::new();
        let mut keys = Vec::new();
        for part in parts {
            objects.extend(part.objects);
            keys.extend(part.keys);
        }
        // Inserting in order is several times faster.
        objects.sort_by(|(a, _), (b, _)| a.cmp(b));
        if objects.windows(2).any(|two| two[0].0 == two[1].0) {
            let mut table = Self::default();
            for (_, Stored(object)) in objects {
                table.put(object);
            }
            return table;
        }
        thread::scope(|scope| {
            let keys = scope.spawn(|| {
                keys.sort_unstable();
                dense(keys).collect()
            });
            Self {
                objects: dense(objects).collect(),
                keys: keys.join().unwrap_or_else(|panic| resume_unwind(panic)),
            }
        })
    }
}

/// Some of the objects of a table that is being built, with their keys.
#[derive(Debug)]
pub(crate) struct Part<T> {
    objects: Vec<(Text, Stored<T>)>,
    keys: Vec<Key>,
}

impl<T: Object> Part<T> {
    pub(crate) fn with_capacity(objects: usize) -> Self {
        Self {
            objects: Vec::with_capacity(objects),
            // A running task has two keys.
            keys: Vec::with_capacity(2 * objects),
        }
    }

    pub(crate) fn push(&mut self, object: Arc<T>) {
        let id = Text::from(object.id());
        let keys = values(&*object).into_iter().map(|value| key(value, &id));
        self.keys.extend(keys);
        self.objects.push((id, Stored(object)));
    }
}

/// Reorders sorted items so that inserting them builds a dense tree: every second item first, then
/// the others. Inserting in plain order would split each full node and leave its first half
/// half-empty. The second round fills those gaps.
fn dense<I>(items: Vec<I>) -> impl Iterator<Item = I> {
    let mut later = Vec::with_capacity(items.len() / 2);
    let mut first = Vec::with_capacity(items.len().div_ceil(2));
    for (at, item) in items.into_iter().enumerate() {
        [&mut first, &mut later][at % 2].push(item);
    }
    first.into_iter().chain(later)
}

fn key((index, value): (Index, Value<'_>), id: &Text) -> Key {
    let (value, slot) = value.to_key();
    Key {
        index,
        value,
        slot,
        id: id.clone(),
    }
}

/// Returns the index values of an object for which the table keeps keys.
fn values<T: Object>(object: &T) -> Vec<(Index, Value<'_>)> {
    // Tasks have the most values: name, node, slot and desired state.
    let mut values = Vec::with_capacity(4);
    if !object.name().is_empty() {
        values.push((Index::Name, Value::NoCase(object.name())));
    }
    object.index(&mut |index, value| {
        if index.keeps(value) {
            values.push((index, value));
        }
    });
    values
}
