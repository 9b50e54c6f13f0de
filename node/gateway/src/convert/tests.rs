//! Tests the conversions with responses recorded from Docker Engine 20.10, and with random specs.

mod invalid;
mod properties;
mod recorded;
mod teams;
mod wire;

use serde_json::Value;

use crate::json;

/// A recorded answer or request.
fn sample(text: &str) -> Value {
    serde_json::from_str(text).unwrap()
}

/// Reads JSON as the body of a request.
fn read<T: json::Read>(value: &Value) -> T {
    json::from_slice(value.to_string().as_bytes()).unwrap()
}

/// Returns the JSON that the server would send.
fn write(object: impl serde::Serialize) -> Value {
    sample(&serde_json::to_string(&object).unwrap())
}
