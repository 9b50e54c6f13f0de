//! Values that need special formatting.

use std::fmt;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use serde::{Serialize, Serializer};

use super::{Read, Scalar};

/// Text that is not for logs, such as a key or a token. `Debug` does not show it.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Hidden(pub String);

impl fmt::Debug for Hidden {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<hidden>")
    }
}

impl Read for Hidden {
    fn type_name() -> String {
        String::type_name()
    }

    fn from_scalar(scalar: Scalar<'_>) -> Option<Self> {
        String::from_scalar(scalar).map(Self)
    }
}

impl Serialize for Hidden {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0)
    }
}

/// A part of an answer that is passed on as it is. No request has one, so only `null` is read.
impl Read for serde_json::Value {
    fn type_name() -> String {
        "interface {}".to_owned()
    }
}

/// Binary data, which is a string in standard base64 in JSON. It can be a secret, so `Debug` shows its length only.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Base64(pub Bytes);

impl fmt::Debug for Base64 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "<{} bytes>", self.0.len())
    }
}

impl Read for Base64 {
    fn type_name() -> String {
        "[]uint8".to_owned()
    }

    fn from_scalar(scalar: Scalar<'_>) -> Option<Self> {
        let Scalar::Text(text) = scalar else {
            return None;
        };
        // Go skips line ends in base64.
        let text: Vec<u8> = text
            .bytes()
            .filter(|b| !matches!(b, b'\r' | b'\n'))
            .collect();
        Some(Self(STANDARD.decode(text).ok()?.into()))
    }
}

impl Serialize for Base64 {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(&self.0))
    }
}

/// A 32-bit float that is written with as few digits as possible: `0`, not `0.0`.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Ratio(pub f32);

impl Read for Ratio {
    fn type_name() -> String {
        "float32".to_owned()
    }

    fn from_scalar(scalar: Scalar<'_>) -> Option<Self> {
        let number = match scalar {
            Scalar::Unsigned(number) => number as f32,
            Scalar::Negative(number) => number as f32,
            Scalar::Float(number) => number as f32,
            _ => return None,
        };
        number.is_finite().then_some(Self(number))
    }
}

impl Serialize for Ratio {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let whole = self.0 as i64;
        if whole as f32 == self.0 {
            serializer.serialize_i64(whole)
        } else {
            serializer.serialize_f32(self.0)
        }
    }
}
