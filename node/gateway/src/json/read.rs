//! Reading values by Go's rules.

use std::{collections::BTreeMap, fmt, marker::PhantomData};

use serde::de::{DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};

use super::MAX_ENTRIES;
use crate::convert::Invalid;

/// A value that is neither a list nor an object, and not `null`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Scalar<'a> {
    /// `true` or `false`.
    Bool(bool),
    /// A whole number that is not negative.
    Unsigned(u64),
    /// A negative whole number.
    Negative(i64),
    /// A number with a fraction or an exponent, or beyond 64 bits.
    Float(f64),
    /// A string.
    Text(&'a str),
}

/// The location of the value that is being read, for error messages.
#[derive(Debug, Default)]
pub struct Context {
    /// The Go type name and the field name of each enclosing object, outermost first.
    path: Vec<(&'static str, &'static str)>,
    /// The first value that has a wrong type.
    wrong: Option<String>,
}

impl Context {
    /// Reads the value of the field `field` of the object `object`.
    ///
    /// # Errors
    /// Fails if it is not JSON or has the wrong type.
    pub fn field<'de, T: Read, A: MapAccess<'de>>(
        &mut self,
        object: &'static str,
        field: &'static str,
        source: &mut A,
    ) -> Result<T, A::Error> {
        self.path.push((object, field));
        let value = source.next_value_seed(Seed::new(self))?;
        self.path.pop();
        Ok(value)
    }

    /// Records that a value has the wrong type, and returns an error that ends the reading.
    fn wrong_type<E: serde::de::Error>(&mut self, found: &str, wanted: &str) -> E {
        let place = match self.path.last() {
            None => "value".to_owned(),
            Some((object, _)) => {
                let fields: Vec<_> = self.path.iter().map(|(_, field)| *field).collect();
                let object = object.rsplit('.').next().unwrap_or_default();
                format!("struct field {object}.{}", fields.join("."))
            }
        };
        let message = format!("json: cannot unmarshal {found} into Go {place} of type {wanted}");
        self.wrong.get_or_insert(message);
        E::custom("wrong type")
    }
}

/// A type that can be read by Go's rules. Its default is the value for `null`.
///
/// Each method returns `None` if the type cannot be read from that sort of value.
pub trait Read: Default {
    /// The name of the type in Go, for error messages.
    fn type_name() -> String;

    /// Reads a string, a number or a boolean.
    fn from_scalar(_: Scalar<'_>) -> Option<Self> {
        None
    }

    /// Reads a list.
    ///
    /// # Errors
    /// Fails if an element is not JSON or has the wrong type.
    fn from_list<'de, A: SeqAccess<'de>>(
        _: &mut A,
        _: &mut Context,
    ) -> Result<Option<Self>, A::Error> {
        Ok(None)
    }

    /// Reads an object.
    ///
    /// # Errors
    /// Fails if a value in it is not JSON or has the wrong type.
    fn from_object<'de, A: MapAccess<'de>>(
        _: &mut A,
        _: &mut Context,
    ) -> Result<Option<Self>, A::Error> {
        Ok(None)
    }
}

struct Seed<'a, T> {
    context: &'a mut Context,
    value: PhantomData<T>,
}

impl<'a, T> Seed<'a, T> {
    fn new(context: &'a mut Context) -> Self {
        let value = PhantomData;
        Self { context, value }
    }
}

impl<T: Read> Seed<'_, T> {
    fn scalar<E: serde::de::Error>(self, scalar: Scalar<'_>) -> Result<T, E> {
        T::from_scalar(scalar).ok_or_else(|| {
            let found = match scalar {
                Scalar::Bool(_) => "bool".to_owned(),
                Scalar::Text(_) => "string".to_owned(),
                // Go's error message includes the value only if the target type is numeric.
                _ if T::from_scalar(Scalar::Unsigned(0)).is_none() => "number".to_owned(),
                Scalar::Unsigned(number) => format!("number {number}"),
                Scalar::Negative(number) => format!("number {number}"),
                Scalar::Float(number) => format!("number {number:?}"),
            };
            self.context.wrong_type(&found, &T::type_name())
        })
    }
}

impl<'de, T: Read> DeserializeSeed<'de> for Seed<'_, T> {
    type Value = T;

    fn deserialize<D: Deserializer<'de>>(self, source: D) -> Result<T, D::Error> {
        source.deserialize_any(self)
    }
}

impl<'de, T: Read> Visitor<'de> for Seed<'_, T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&T::type_name())
    }

    fn visit_unit<E>(self) -> Result<T, E> {
        Ok(T::default())
    }

    fn visit_bool<E: serde::de::Error>(self, value: bool) -> Result<T, E> {
        self.scalar(Scalar::Bool(value))
    }

    fn visit_u64<E: serde::de::Error>(self, value: u64) -> Result<T, E> {
        self.scalar(Scalar::Unsigned(value))
    }

    fn visit_i64<E: serde::de::Error>(self, value: i64) -> Result<T, E> {
        self.scalar(Scalar::Negative(value))
    }

    fn visit_f64<E: serde::de::Error>(self, value: f64) -> Result<T, E> {
        self.scalar(Scalar::Float(value))
    }

    fn visit_str<E: serde::de::Error>(self, value: &str) -> Result<T, E> {
        self.scalar(Scalar::Text(value))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<T, A::Error> {
        let value = T::from_list(&mut list, self.context)?;
        value.ok_or_else(|| self.context.wrong_type("array", &T::type_name()))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<T, A::Error> {
        let value = T::from_object(&mut object, self.context)?;
        value.ok_or_else(|| self.context.wrong_type("object", &T::type_name()))
    }
}

impl Read for String {
    fn type_name() -> String {
        "string".to_owned()
    }

    fn from_scalar(scalar: Scalar<'_>) -> Option<Self> {
        match scalar {
            Scalar::Text(text) => Some(text.to_owned()),
            _ => None,
        }
    }
}

impl Read for bool {
    fn type_name() -> String {
        "bool".to_owned()
    }

    fn from_scalar(scalar: Scalar<'_>) -> Option<Self> {
        match scalar {
            Scalar::Bool(value) => Some(value),
            _ => None,
        }
    }
}

macro_rules! whole_numbers {
    ($($type:ident $name:literal)*) => {$(
        impl Read for $type {
            fn type_name() -> String {
                $name.to_owned()
            }

            fn from_scalar(scalar: Scalar<'_>) -> Option<Self> {
                match scalar {
                    Scalar::Unsigned(number) => number.try_into().ok(),
                    Scalar::Negative(number) => number.try_into().ok(),
                    _ => None,
                }
            }
        }
    )*};
}

whole_numbers! { u32 "uint32" u64 "uint64" i64 "int64" }

impl<T: Read> Read for Option<T> {
    fn type_name() -> String {
        T::type_name()
    }

    fn from_scalar(scalar: Scalar<'_>) -> Option<Self> {
        T::from_scalar(scalar).map(Some)
    }

    fn from_list<'de, A: SeqAccess<'de>>(
        list: &mut A,
        context: &mut Context,
    ) -> Result<Option<Self>, A::Error> {
        Ok(T::from_list(list, context)?.map(Some))
    }

    fn from_object<'de, A: MapAccess<'de>>(
        object: &mut A,
        context: &mut Context,
    ) -> Result<Option<Self>, A::Error> {
        Ok(T::from_object(object, context)?.map(Some))
    }
}

impl<T: Read> Read for Box<T> {
    fn type_name() -> String {
        T::type_name()
    }

    fn from_scalar(scalar: Scalar<'_>) -> Option<Self> {
        T::from_scalar(scalar).map(Box::new)
    }

    fn from_object<'de, A: MapAccess<'de>>(
        object: &mut A,
        context: &mut Context,
    ) -> Result<Option<Self>, A::Error> {
        Ok(T::from_object(object, context)?.map(Box::new))
    }
}

impl<T: Read> Read for Vec<T> {
    fn type_name() -> String {
        format!("[]{}", T::type_name())
    }

    fn from_list<'de, A: SeqAccess<'de>>(
        list: &mut A,
        context: &mut Context,
    ) -> Result<Option<Self>, A::Error> {
        let mut values = Vec::new();
        while let Some(value) = list.next_element_seed(Seed::new(context))? {
            values.push(value);
            check_entries(values.len())?;
        }
        Ok(Some(values))
    }
}

impl<T: Read> Read for BTreeMap<String, T> {
    fn type_name() -> String {
        format!("map[string]{}", T::type_name())
    }

    fn from_object<'de, A: MapAccess<'de>>(
        object: &mut A,
        context: &mut Context,
    ) -> Result<Option<Self>, A::Error> {
        let mut values = Self::new();
        while let Some(key) = object.next_key()? {
            values.insert(key, object.next_value_seed(Seed::new(context))?);
            check_entries(values.len())?;
        }
        Ok(Some(values))
    }
}

fn check_entries<E: serde::de::Error>(number: usize) -> Result<(), E> {
    if number <= MAX_ENTRIES {
        return Ok(());
    }
    Err(E::custom(format_args!(
        "a list or map has more than {MAX_ENTRIES} entries"
    )))
}

/// See [`super::from_slice`].
pub(super) fn from_slice<T: Read>(body: &[u8]) -> Result<T, Invalid> {
    if body.is_empty() {
        return Ok(T::default());
    }
    let mut context = Context::default();
    let mut source = serde_json::Deserializer::from_slice(body);
    let result = Seed::new(&mut context).deserialize(&mut source);
    let value = result.map_err(|error| {
        if body.trim_ascii().is_empty() {
            return Invalid::new("invalid JSON: got EOF while reading request body");
        }
        let message = context.wrong.take().unwrap_or_else(|| error.to_string());
        Invalid::new(format!("invalid JSON: {message}"))
    })?;
    source
        .end()
        .map_err(|_| Invalid::new("unexpected content after JSON"))?;
    Ok(value)
}
