//! Reads JSON by the rules of Go, for which images, registries and clients are written.
//!
//! The names of fields match in any case. `null` means that a value is not set. If a field occurs again, objects are
//! merged, and other values are replaced.

use std::fmt;

use serde::{
    Deserialize, Deserializer,
    de::{
        DeserializeOwned, IntoDeserializer, MapAccess, Visitor,
        value::{MapDeserializer, SeqDeserializer},
    },
    forward_to_deserialize_any,
};
use serde_json::{Error, value::RawValue};

/// Parses a document. Bytes that are not UTF-8 are replaced.
pub fn from_slice<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    let text = String::from_utf8_lossy(bytes);
    T::deserialize(Values::of([serde_json::from_str(&text)?]))
}

/// All values of one field, except for `null`.
struct Values<'a>(Vec<&'a RawValue>);

impl<'a> Values<'a> {
    fn of(values: impl IntoIterator<Item = &'a RawValue>) -> Self {
        Self(values.into_iter().filter(|it| it.get() != "null").collect())
    }

    fn last_or(&self, unset: &'static str) -> &'a str {
        self.0.last().map_or(unset, |value| value.get())
    }

    fn members(&self) -> Result<Vec<(String, &'a RawValue)>, Error> {
        let mut members = Vec::new();
        for value in &self.0 {
            members.extend(value.deserialize_map(Members)?);
        }
        Ok(members)
    }
}

/// Collects the members of an object in their order, including repeated ones.
struct Members;

impl<'a> Visitor<'a> for Members {
    type Value = Vec<(String, &'a RawValue)>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        std::iter::from_fn(|| map.next_entry().transpose()).collect()
    }
}

impl<'a> IntoDeserializer<'a, Error> for Values<'a> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'a> Deserializer<'a> for Values<'a> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        serde_json::Deserializer::from_str(self.last_or("null")).deserialize_any(visitor)
    }

    fn deserialize_string<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_string(serde_json::from_str(self.last_or("\"\""))?)
    }

    fn deserialize_option<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0.is_empty() {
            true => visitor.visit_none(),
            false => visitor.visit_some(self),
        }
    }

    fn deserialize_seq<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        let items: Vec<&RawValue> = serde_json::from_str(self.last_or("[]"))?;
        let items = items.into_iter().map(|item| Self::of([item]));
        SeqDeserializer::new(items).deserialize_any(visitor)
    }

    fn deserialize_map<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        let members = self.members()?.into_iter();
        let members = members.map(|(key, value)| (key, Self::of([value])));
        MapDeserializer::new(members).deserialize_any(visitor)
    }

    fn deserialize_struct<V: Visitor<'a>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let members = self.members()?;
        let set = fields.iter().filter_map(|field| {
            let matching = members.iter().filter(|it| it.0.eq_ignore_ascii_case(field));
            let values = Self::of(matching.map(|it| it.1));
            (!values.0.is_empty()).then_some((*field, values))
        });
        MapDeserializer::new(set).deserialize_any(visitor)
    }

    forward_to_deserialize_any! {
        <W: Visitor<'a>>
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str bytes byte_buf unit unit_struct newtype_struct tuple
        tuple_struct enum identifier ignored_any
    }
}

/// Reads a list of words that can also be one string, as a field with `deserialize_with`.
pub fn words<'a, D: Deserializer<'a>>(from: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected a string or a list of strings")]
    enum Words {
        One(String),
        Many(Vec<Option<String>>),
    }
    Ok(match Words::deserialize(from)? {
        Words::One(word) => vec![word],
        Words::Many(words) => words.into_iter().map(Option::unwrap_or_default).collect(),
    })
}
