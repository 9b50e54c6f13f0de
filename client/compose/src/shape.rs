//! Checks a tree against the schema, and brings each value into its long form and its type.

use std::{collections::HashMap, mem};

use crate::{
    context::{Context, Scope},
    problem::{Result, did_you_mean},
    scalar,
    tree::{Map, NODE_BYTES, Node, Tag, Value},
};

/// Rewrites a short form as the long one. It leaves other forms as they are.
pub(crate) type Expand = fn(Node, &Scope<'_>, &mut Context<'_>) -> Result<Node>;

/// The keys of a map. One entry can have several, separated by spaces.
pub(crate) type Fields = &'static [(&'static str, Shape)];

/// The form of a value, and the way in which it merges and is written.
#[derive(Clone, Copy)]
pub(crate) enum Shape {
    /// Anything.
    Any,
    Text,
    /// One of these words, which are separated by spaces.
    Word(&'static str),
    Bool,
    Int,
    Float,
    Bytes,
    Time,
    /// The permission bits of a file.
    Mode,
    /// A later file appends its items.
    List(&'static Shape),
    /// A list in which a later item replaces the one with the same key.
    Set(&'static Shape, fn(&Node) -> String),
    /// A map with keys of the user's choice.
    Map(&'static Shape),
    Fields(Fields),
    Short(Expand, &'static Shape),
    /// A later file replaces the value as a whole.
    Whole(&'static Shape),
    /// Zero, false or empty means something else than no value.
    Kept(&'static Shape),
}

impl Shape {
    /// Returns the shape without `Short`, `Whole` and `Kept`.
    pub(crate) fn bare(self) -> Self {
        match self {
            Self::Short(_, inner) | Self::Whole(inner) | Self::Kept(inner) => inner.bare(),
            other => other,
        }
    }

    /// Returns the shape of an item of a list, or of the value of `key` in a map.
    pub(crate) fn child(self, key: &str) -> Option<Self> {
        match self.bare() {
            Self::List(inner) | Self::Set(inner, _) | Self::Map(inner) => Some(*inner),
            Self::Fields(fields) if !key.starts_with("x-") => {
                let field = fields
                    .iter()
                    .find(|it| it.0.split_whitespace().any(|name| name == key));
                field.map(|it| it.1)
            }
            _ => Some(Self::Any),
        }
    }

    fn expected(self) -> String {
        match self {
            Self::Word(words) => return format!("one of {}", words.replace(' ', ", ")),
            Self::Bool => "true or false",
            Self::Int => "a whole number",
            Self::Float => "a number",
            Self::Bytes => "a size such as 512M",
            Self::Time => "a time with a unit, such as 30s or 1m30s",
            Self::Mode => "permissions such as 0440",
            Self::List(_) | Self::Set(..) => "a list, whose items begin with `- `",
            Self::Map(_) | Self::Fields(_) => "a map, whose entries have the form `key: value`",
            _ => "text; put it in quotes if it contains `: `",
        }
        .to_owned()
    }

    /// Returns `node` in this shape. `key` is its name in messages.
    pub(crate) fn apply(
        self,
        mut node: Node,
        key: &str,
        scope: &Scope<'_>,
        context: &mut Context<'_>,
    ) -> Result<Node> {
        let tag = node.tag;
        if tag == Tag::Reset || node.is_null() {
            node.value = Value::Null;
            return Ok(node);
        }
        context.spend(NODE_BYTES, &node.place)?;
        let place = node.place.clone();
        let wrong = || place.problem(format!("`{key}` must be {}", self.expected()));
        node.value = match (self, mem::take(&mut node.value)) {
            (Self::Any, value) | (Self::Text, value @ (Value::Text(_) | Value::Local(_))) => value,
            (Self::Short(expand, inner), value) => {
                let long = expand(node.with(value), scope, context)?;
                inner.apply(long, key, scope, context)?.value
            }
            (Self::Whole(inner) | Self::Kept(inner), value) => {
                inner.apply(node.with(value), key, scope, context)?.value
            }
            (Self::Text, Value::Literal(written)) => {
                let text = scalar::literal_text(&written);
                if text != written {
                    let warning =
                        format!("YAML reads {written} as {text}; put it in quotes to keep it");
                    context.warn(place.problem(warning));
                }
                Value::Text(text)
            }
            (Self::List(inner) | Self::Set(inner, _), Value::List(items)) => {
                let items = items.into_iter().filter(|it| it.tag != Tag::Reset);
                let items = items.map(|item| match item.is_null() {
                    true => Err(item.problem(format!(
                        "`{key}` has an empty item; remove it, or put it in quotes"
                    ))),
                    false if matches!(inner, Self::Fields(_)) && item.as_str().is_some() => {
                        Err(item
                            .problem(format!("each item of `{key}` must be {}", inner.expected())))
                    }
                    false => inner.apply(item, key, scope, context),
                });
                Value::List(unique(items.collect::<Result<_>>()?, self))
            }
            (Self::Map(_) | Self::Fields(_), Value::Map(map)) => {
                let mut shaped = Map::new();
                for (name, value) in map {
                    let shape = self
                        .child(&name)
                        .ok_or_else(|| value.problem(self.unknown(&name, key)))?;
                    let value = shape.apply(value, &name, scope, context)?;
                    shaped.insert(name, value);
                }
                Value::Map(shaped)
            }
            (_, Value::Literal(text)) => self.scalar(&text, true).ok_or_else(wrong)?,
            (_, Value::Text(text)) => self.scalar(&text, false).ok_or_else(wrong)?,
            _ => return Err(wrong()),
        };
        Ok(node)
    }

    fn scalar(self, text: &str, is_literal: bool) -> Option<Value> {
        let number = match scalar::literal(text) {
            Some(Value::Int(number)) if is_literal => Some(number),
            _ => None,
        };
        Some(match self {
            Self::Word(words) => Value::Text(words.split(' ').find(|it| *it == text)?.to_owned()),
            Self::Bool => Value::Bool(scalar::boolean(text)?),
            Self::Int => Value::Int(number.or_else(|| text.parse().ok())?),
            Self::Float => Value::Float(text.parse().ok().filter(|it: &f64| it.is_finite())?),
            Self::Bytes if text == "-1" => Value::Int(-1),
            Self::Bytes => Value::Int(number.or_else(|| skep_model::units::memory(text).ok())?),
            Self::Time => Value::Time(scalar::time(text)?),
            Self::Mode => {
                let bits = number.or_else(|| i64::from_str_radix(text, 8).ok());
                Value::Int(bits.filter(|it| (0..=0o7777).contains(it))?)
            }
            _ => return None,
        })
    }

    fn unknown(self, name: &str, parent: &str) -> String {
        let fields = if let Self::Fields(fields) = self {
            fields
        } else {
            &[]
        };
        let hint = match did_you_mean(name, fields.iter().flat_map(|it| it.0.split_whitespace())) {
            hint if hint.is_empty() => {
                "; check its indentation, or begin a key of your own with `x-`".to_owned()
            }
            hint => hint,
        };
        match parent {
            "" => format!("`{name}` is not a key at the top of a Compose file{hint}"),
            _ => format!("`{name}` is not a key of `{parent}`{hint}"),
        }
    }
}

/// In a set, puts the last item with each key at the position of the first one.
pub(crate) fn unique(items: Vec<Node>, shape: Shape) -> Vec<Node> {
    let Shape::Set(_, key) = shape else {
        return items;
    };
    let (mut kept, mut positions) = (Vec::new(), HashMap::new());
    for item in items {
        let position = *positions.entry(key(&item)).or_insert(kept.len());
        match kept.get_mut(position) {
            Some(old) => *old = item,
            None => kept.push(item),
        }
    }
    kept
}
