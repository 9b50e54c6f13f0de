//! Reads the values of a tree, and marks each key that was read as used.

use std::collections::BTreeMap;

use skep_proto::Duration;

use crate::{
    problem::{Place, Problem, Result},
    tree::{Node, Value},
};

/// A node, or a key that its parent lacks. All values below a missing key are empty.
#[derive(Clone, Copy)]
pub(super) struct View<'a> {
    pub node: Option<&'a Node>,
    pub place: &'a Place,
}

impl<'a> View<'a> {
    pub(super) fn of(node: &'a Node) -> Self {
        node.is_used.set(true);
        Self {
            node: Some(node).filter(|it| !it.is_null()),
            place: &node.place,
        }
    }

    pub(super) fn problem(self, text: impl Into<String>) -> Problem {
        self.place.problem(text)
    }

    pub(super) fn part(self, key: &str) -> Self {
        let found = self.node.and_then(|it| it.as_map()?.get(key));
        found.map_or(Self { node: None, ..self }, Self::of)
    }

    pub(super) fn present(self, key: &str) -> Option<Self> {
        Some(self.part(key)).filter(|it| it.node.is_some())
    }

    /// Returns the text of a key without marking it.
    pub(super) fn peek(self, key: &str) -> &'a str {
        self.node.map_or("", |it| it.text(key))
    }

    pub(super) fn as_str(self) -> &'a str {
        self.node.and_then(Node::as_str).unwrap_or_default()
    }

    pub(super) fn text(self, key: &str) -> String {
        self.part(key).as_str().to_owned()
    }

    fn value(self, key: &str) -> Option<&'a Value> {
        self.part(key).node.map(|it| &it.value)
    }

    pub(super) fn boolean(self, key: &str) -> Option<bool> {
        self.value(key).map(|it| matches!(it, Value::Bool(true)))
    }

    pub(super) fn flag(self, key: &str) -> bool {
        self.boolean(key).unwrap_or_default()
    }

    /// Returns a whole number, which must fit into `T`.
    pub(super) fn number<T: TryFrom<i64>>(self, key: &str) -> Result<Option<T>> {
        let Some(&Value::Int(number)) = self.value(key) else {
            return Ok(None);
        };
        let wrong = |_| {
            self.part(key)
                .problem(format!("`{key}` cannot be {number}"))
        };
        number.try_into().map(Some).map_err(wrong)
    }

    pub(super) fn number_or_zero<T: TryFrom<i64> + Default>(self, key: &str) -> Result<T> {
        Ok(self.number(key)?.unwrap_or_default())
    }

    pub(super) fn float(self, key: &str) -> f64 {
        match self.value(key) {
            Some(Value::Float(number)) => *number,
            _ => 0.0,
        }
    }

    pub(super) fn time(self, key: &str) -> Option<Duration> {
        match self.value(key)? {
            Value::Time(time) => (*time).try_into().ok(),
            _ => None,
        }
    }

    /// Returns the number of a protobuf enum whose name is the text of a key, or else 0.
    pub(super) fn word<E: Into<i32>>(
        self,
        key: &str,
        by_name: fn(&str) -> Option<E>,
        prefix: &str,
    ) -> i32 {
        let name = prefix.to_owned() + &self.text(key).to_uppercase().replace('-', "_");
        by_name(&name).map_or(0, Into::into)
    }

    pub(super) fn items(self, key: &str) -> impl Iterator<Item = Self> + use<'a> {
        self.part(key);
        self.node
            .map_or(&[][..], |it| it.items(key))
            .iter()
            .map(Self::of)
    }

    pub(super) fn texts(self, key: &str) -> Vec<String> {
        self.items(key).map(|it| it.as_str().to_owned()).collect()
    }

    pub(super) fn entries(self) -> impl Iterator<Item = (&'a str, Self)> {
        let entries = self.node.and_then(Node::as_map).into_iter().flatten();
        entries.map(|(key, node)| (key.as_str(), Self::of(node)))
    }

    pub(super) fn pairs(self, key: &str) -> BTreeMap<String, String> {
        let entries = self.part(key).entries();
        entries
            .map(|(name, it)| (name.to_owned(), it.as_str().to_owned()))
            .collect()
    }
}
