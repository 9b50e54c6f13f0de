//! The tree of a Compose file. Each node knows its line.

use std::{cell::Cell, collections::BTreeMap, sync::Arc, time::Duration};

use crate::{
    expanded::Expanded,
    problem::{Place, Problem},
};

pub(crate) type Map = BTreeMap<String, Node>;

/// The memory of a node without its text, in bytes.
pub(crate) const NODE_BYTES: usize = 128;

#[derive(Clone, Debug, Default)]
pub(crate) enum Value {
    #[default]
    Null,
    /// A number or a boolean as it was written. The schema gives it its type.
    Literal(String),
    Text(String),
    /// An absolute path on the user's machine.
    Local(String),
    Bool(bool),
    Int(i64),
    Float(f64),
    Time(Duration),
    List(Vec<Node>),
    Map(Map),
}

/// The effect of a node on the one of an earlier file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Tag {
    #[default]
    Merge,
    Override,
    Reset,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Node {
    pub value: Value,
    /// For the value of a key, this is the line of the key.
    pub place: Place,
    pub tag: Tag,
    /// Whether the conversion to specs has used it. Each other key is reported.
    pub is_used: Cell<bool>,
    /// The text from which this node comes, if that uses an unset variable.
    pub incomplete: Option<Arc<Expanded>>,
}

impl Node {
    pub(crate) fn new(value: Value, place: Place) -> Self {
        Self {
            value,
            place,
            ..Default::default()
        }
    }

    /// Returns a node on the same line.
    pub(crate) fn with(&self, value: Value) -> Self {
        Self {
            incomplete: self.incomplete.clone(),
            ..Self::new(value, self.place.clone())
        }
    }

    pub(crate) fn with_text(&self, text: impl Into<String>) -> Self {
        self.with(Value::Text(text.into()))
    }

    /// Returns a map on the same line, with those of the texts that are not empty.
    pub(crate) fn with_fields(&self, fields: &[(&str, &str)]) -> Self {
        let fields = fields.iter().filter(|(_, text)| !text.is_empty());
        let fields = fields.map(|&(key, text)| (key.to_owned(), self.with_text(text)));
        self.with(Value::Map(fields.collect()))
    }

    pub(crate) fn problem(&self, text: impl Into<String>) -> Problem {
        self.place.problem(text)
    }

    pub(crate) fn is_null(&self) -> bool {
        matches!(self.value, Value::Null)
    }

    /// Whether this is false, zero or empty.
    pub(crate) fn is_zero(&self) -> bool {
        match &self.value {
            Value::Null => true,
            Value::Literal(text) | Value::Text(text) | Value::Local(text) => text.is_empty(),
            Value::Bool(value) => !value,
            Value::Int(number) => *number == 0,
            Value::Float(number) => *number == 0.0,
            Value::Time(time) => time.is_zero(),
            Value::List(items) => items.is_empty(),
            Value::Map(map) => map.is_empty(),
        }
    }

    pub(crate) fn as_str(&self) -> Option<&str> {
        match &self.value {
            Value::Literal(text) | Value::Text(text) | Value::Local(text) => Some(text),
            _ => None,
        }
    }

    pub(crate) fn as_map(&self) -> Option<&Map> {
        match &self.value {
            Value::Map(map) => Some(map),
            _ => None,
        }
    }

    pub(crate) fn as_map_mut(&mut self) -> Option<&mut Map> {
        match &mut self.value {
            Value::Map(map) => Some(map),
            _ => None,
        }
    }

    /// Returns the value of a key, unless it is null.
    pub(crate) fn get(&self, key: &str) -> Option<&Self> {
        self.as_map()?.get(key).filter(|it| !it.is_null())
    }

    pub(crate) fn get_mut(&mut self, key: &str) -> Option<&mut Self> {
        self.as_map_mut()?.get_mut(key).filter(|it| !it.is_null())
    }

    /// Returns the text of a key, or an empty one.
    pub(crate) fn text(&self, key: &str) -> &str {
        self.get(key).and_then(Self::as_str).unwrap_or_default()
    }

    /// Returns the items of the list under a key.
    pub(crate) fn items(&self, key: &str) -> &[Self] {
        match self.get(key).map(|it| &it.value) {
            Some(Value::List(items)) => items,
            _ => &[],
        }
    }

    /// Returns the entries of the map under a key.
    pub(crate) fn entries(&self, key: &str) -> impl Iterator<Item = (&String, &Self)> + use<'_> {
        self.get(key).and_then(Self::as_map).into_iter().flatten()
    }

    pub(crate) fn entries_mut(
        &mut self,
        key: &str,
    ) -> impl Iterator<Item = (&String, &mut Self)> + use<'_> {
        let map = self.get_mut(key).and_then(Self::as_map_mut);
        map.into_iter().flatten()
    }

    pub(crate) fn remove(&mut self, key: &str) -> Option<Self> {
        self.as_map_mut()?.remove(key)
    }

    /// Returns the value of a key, which is `default` if it had none. A node that is no map becomes one.
    pub(crate) fn or_insert(&mut self, key: &str, default: Value) -> &mut Self {
        let new = self.with(Value::Null);
        if self.as_map().is_none() {
            self.value = Value::Map(Map::new());
        }
        let map = self.as_map_mut().expect("the node is a map now");
        let node = map.entry(key.to_owned()).or_insert(new);
        if node.is_null() {
            node.value = default;
        }
        node
    }

    /// Returns the memory that a copy needs in bytes, and the number of its levels.
    pub(crate) fn size(&self) -> (usize, usize) {
        let mut bytes = NODE_BYTES + self.as_str().map_or(0, str::len);
        let mut below = 0;
        let mut add = |key: &str, node: &Self| {
            let (more, levels) = node.size();
            bytes += key.len() + more;
            below = below.max(levels);
        };
        match &self.value {
            Value::List(items) => items.iter().for_each(|it| add("", it)),
            Value::Map(map) => map.iter().for_each(|(key, it)| add(key, it)),
            _ => {}
        }
        (bytes, below + 1)
    }
}
