//! Objects with named fields: the macro `object!` declares a struct and how it is read and written.

use serde::{de::IgnoredAny, de::MapAccess, ser::SerializeMap};

use super::Context;

/// A struct with the fields of a JSON object.
pub trait Object: Default {
    /// The name of the type in Go with its package, for error messages.
    const NAME: &'static str;

    /// Reads the value of the field `key`, ignoring the case of the name. Returns `false` without reading the value if
    /// there is no such field.
    ///
    /// # Errors
    /// Fails if the value is not JSON or has the wrong type.
    fn read_field<'de, A: MapAccess<'de>>(
        &mut self,
        key: &str,
        source: &mut A,
        context: &mut Context,
    ) -> Result<bool, A::Error>;

    /// Reads all fields. Unknown ones are skipped.
    ///
    /// # Errors
    /// Fails if a value is not JSON or has the wrong type.
    fn read<'de, A: MapAccess<'de>>(
        source: &mut A,
        context: &mut Context,
    ) -> Result<Self, A::Error> {
        let mut object = Self::default();
        while let Some(key) = source.next_key::<String>()? {
            if !object.read_field(&key, source, context)? {
                source.next_value::<IgnoredAny>()?;
            }
        }
        Ok(object)
    }
}

/// Writes a field unless it has its default value, as Go does with `omitempty`.
///
/// # Errors
/// Fails if the writer fails.
pub fn omit<M: SerializeMap, T: serde::Serialize + Default + PartialEq>(
    map: &mut M,
    key: &'static str,
    value: &T,
) -> Result<(), M::Error> {
    if *value == T::default() {
        return Ok(());
    }
    map.serialize_entry(key, value)
}

/// Declares structs that are JSON objects of the Docker API.
///
/// Each field is declared with its JSON name. A field marked `omit` is left out when it has its default value. A field
/// marked `always` is always written.
///
/// Error messages contain the Go name of the type. The default is `swarm.` followed by the Rust name; `as` overrides
/// it.
macro_rules! object {
    ($(
        $(#[$meta:meta])*
        $name:ident $(as $go:literal)? {
            $( $(#[$field_meta:meta])* $how:ident $key:literal $field:ident: $type:ty, )*
        }
    )*) => {$(
        $(#[$meta])*
        #[derive(Clone, Debug, Default, PartialEq)]
        pub struct $name {
            $( $(#[$field_meta])* pub $field: $type, )*
        }

        impl $crate::json::Object for $name {
            const NAME: &'static str = $crate::json::object!(@go $name $($go)?);

            #[allow(unused_variables)]
            fn read_field<'de, A: serde::de::MapAccess<'de>>(
                &mut self,
                key: &str,
                source: &mut A,
                context: &mut $crate::json::Context,
            ) -> Result<bool, A::Error> {
                $(
                    if key.eq_ignore_ascii_case($key) {
                        self.$field = context.field(<Self as $crate::json::Object>::NAME, $key, source)?;
                        return Ok(true);
                    }
                )*
                Ok(false)
            }
        }

        impl $crate::json::Read for $name {
            fn type_name() -> String {
                <Self as $crate::json::Object>::NAME.to_owned()
            }

            fn from_object<'de, A: serde::de::MapAccess<'de>>(
                source: &mut A,
                context: &mut $crate::json::Context,
            ) -> Result<Option<Self>, A::Error> {
                <Self as $crate::json::Object>::read(source, context).map(Some)
            }
        }

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                use serde::ser::SerializeMap as _;
                #[allow(unused_mut)]
                let mut map = serializer.serialize_map(None)?;
                $( $crate::json::object!(@$how map, $key, &self.$field); )*
                map.end()
            }
        }
    )*};
    (@go $name:ident) => {
        concat!("swarm.", stringify!($name))
    };
    (@go $name:ident $go:literal) => {
        $go
    };
    (@omit $map:ident, $key:literal, $value:expr) => {
        $crate::json::omit(&mut $map, $key, $value)?
    };
    (@always $map:ident, $key:literal, $value:expr) => {
        $map.serialize_entry($key, $value)?
    };
}

pub(crate) use object;
