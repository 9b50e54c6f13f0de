//! Reads and writes numbers, booleans and times in the way of Compose, which is written in Go.

use std::time::Duration;

use crate::tree::Value;

/// Returns the value of a scalar without quotes.
pub(crate) fn plain(text: &str) -> Value {
    match (text, literal(text)) {
        ("" | "~" | "null" | "Null" | "NULL", _) => Value::Null,
        (_, Some(_)) => Value::Literal(text.to_owned()),
        (_, None) => Value::Text(text.to_owned()),
    }
}

/// Returns the boolean or the number that YAML sees in `text`.
pub(crate) fn literal(text: &str) -> Option<Value> {
    match text {
        "true" | "True" | "TRUE" => return Some(Value::Bool(true)),
        "false" | "False" | "FALSE" => return Some(Value::Bool(false)),
        _ if !text.starts_with(|it: char| it.is_ascii_digit() || "+-.".contains(it)) => {
            return None;
        }
        _ => {}
    }
    let text = text.replace('_', "");
    let digits = text.strip_prefix(['+', '-']).unwrap_or(&text);
    let (radix, digits) = match digits.as_bytes() {
        [b'0', b'x' | b'X', ..] => (16, &digits[2..]),
        [b'0', b'o' | b'O', ..] => (8, &digits[2..]),
        [b'0', b'b' | b'B', ..] => (2, &digits[2..]),
        [b'0', ..] => (8, digits),
        _ => (10, digits),
    };
    match u64::from_str_radix(digits, radix).map(i64::try_from) {
        _ if digits.starts_with('+') => None,
        Ok(Ok(number)) if text.starts_with('-') => Some(Value::Int(-number)),
        Ok(Ok(number)) => Some(Value::Int(number)),
        // Compose keeps all digits of such a number.
        Ok(Err(_)) => None,
        Err(_) => text
            .parse()
            .ok()
            .filter(|it: &f64| it.is_finite())
            .map(Value::Float),
    }
}

/// Returns the text that Compose makes of a literal: `1.10` becomes `1.1`, and `0440` becomes `288`.
pub(crate) fn literal_text(text: &str) -> String {
    match literal(text) {
        Some(Value::Bool(value)) => value.to_string(),
        Some(Value::Int(number)) => number.to_string(),
        Some(Value::Float(number)) => {
            let scientific = format!("{number:e}");
            let (digits, exponent) = scientific.split_once('e').unwrap_or_default();
            match exponent.parse().unwrap_or(0) {
                -4..6 => number.to_string(),
                exponent => format!("{digits}e{exponent:+03}"),
            }
        }
        _ => text.to_owned(),
    }
}

pub(crate) fn boolean(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "y" | "yes" | "on" => Some(true),
        "false" | "n" | "no" | "off" => Some(false),
        _ => None,
    }
}

/// Reads a time such as `1m30s`. The longest is 100 years, so that the wire format can hold it.
pub(crate) fn time(text: &str) -> Option<Duration> {
    let time = humantime::parse_duration(text).ok();
    time.filter(|it| it.as_secs() <= 100 * 366 * 24 * 3600)
}

/// Writes a time such as `1h0m30s` or `500ms`.
pub(crate) fn time_text(time: Duration) -> String {
    let minutes = time.as_secs() / 60;
    let seconds = (time.as_nanos() % 60_000_000_000) as f64 / 1e9;
    match (minutes / 60, minutes % 60) {
        (0, 0) if time.is_zero() => "0s".to_owned(),
        (0, 0) => format!("{time:?}"),
        (0, minutes) => format!("{minutes}m{seconds}s"),
        (hours, minutes) => format!("{hours}h{minutes}m{seconds}s"),
    }
}
