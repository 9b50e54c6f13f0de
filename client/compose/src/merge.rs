//! Merges a later tree into an earlier one. Both have their long forms.

use std::mem;

use crate::{
    shape::Shape,
    shape::unique,
    tree::{Node, Tag, Value},
};

/// Merges `later` into `base`. The tags of `later` stay, because they also apply to earlier files.
pub(crate) fn merge(base: &mut Node, later: Node, shape: Shape) {
    if later.tag != Tag::Merge || matches!(shape, Shape::Whole(_)) {
        *base = later;
        return;
    }
    match (&mut base.value, later.value) {
        (_, Value::Null) => {}
        (Value::List(items), Value::List(more)) => {
            items.extend(more);
            *items = unique(mem::take(items), shape.bare());
        }
        (Value::Map(map), Value::Map(more)) => {
            for (key, value) in more {
                // The options of one log driver mean nothing to another.
                let is_replaced = |old: &Node| {
                    let drivers = old.get("driver").zip(value.get("driver"));
                    key == "logging"
                        && drivers.is_some_and(|(old, new)| old.as_str() != new.as_str())
                };
                match map.get_mut(&key).filter(|old| !is_replaced(old)) {
                    Some(old) => merge(old, value, shape.child(&key).unwrap_or(Shape::Any)),
                    None => drop(map.insert(key, value)),
                }
            }
        }
        (_, value) => {
            *base = Node {
                incomplete: later.incomplete,
                ..Node::new(value, later.place)
            }
        }
    }
}

/// Removes the nodes with `!reset`, and all tags.
pub(crate) fn settle(node: &mut Node) {
    node.tag = Tag::Merge;
    if let Some(map) = node.as_map_mut() {
        map.retain(|_, value| value.tag != Tag::Reset);
        map.values_mut().for_each(settle);
    }
}
