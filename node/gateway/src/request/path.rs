//! Paths, and the version of the API that they begin with.

use std::fmt;

use axum::response::{IntoResponse, Response};
use http::StatusCode;
use percent_encoding::percent_decode_str;

use super::{MAX_VERSION, MIN_VERSION};
use crate::{error::Error, response::text};

/// The version of the API that the client uses: the number after `1.`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ApiVersion(pub u32);

impl Default for ApiVersion {
    fn default() -> Self {
        Self(MAX_VERSION)
    }
}

impl fmt::Display for ApiVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "1.{}", self.0)
    }
}

/// The reason why a version is refused.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadVersion {
    /// The client is newer than this gateway.
    #[error("client version {0} is too new. Maximum supported API version is 1.{MAX_VERSION}")]
    TooNew(String),
    /// The client is older than this gateway accepts.
    #[error(
        "client version {0} is too old. Minimum supported API version is 1.{MIN_VERSION}, please upgrade \
         your client to a newer version"
    )]
    TooOld(String),
}

impl IntoResponse for BadVersion {
    fn into_response(self) -> Response {
        match self {
            Self::TooNew(_) => Error::invalid(self.to_string()).into_response(),
            // Such clients read errors as plain text.
            Self::TooOld(_) => text(StatusCode::BAD_REQUEST, format!("{self}\n")),
        }
    }
}

/// Splits `/v1.41/nodes` into the version and `/nodes`. A path without a version means the newest one.
///
/// # Errors
/// Fails if this gateway does not support the version.
pub fn split_version(path: &str) -> Result<(ApiVersion, &str), BadVersion> {
    let Some(rest) = path.strip_prefix("/v") else {
        return Ok((ApiVersion::default(), path));
    };
    let end = rest.find('/').unwrap_or(rest.len());
    let (version, rest) = rest.split_at(end);
    let is_version = |byte: u8| byte.is_ascii_digit() || byte == b'.';
    if version.is_empty() || rest.is_empty() || !version.bytes().all(is_version) {
        return Ok((ApiVersion::default(), path));
    }
    let (major, minor) = version.split_once('.').unwrap_or((version, "0"));
    // A number that overflows counts as too new. An empty or malformed number counts as too old.
    let number = |text: &str| match text.parse::<u32>() {
        Ok(number) => number,
        Err(_) if text.is_empty() || text.contains('.') => 0,
        Err(_) => u32::MAX,
    };
    match (number(major), number(minor)) {
        (1, minor) if (MIN_VERSION..=MAX_VERSION).contains(&minor) => Ok((ApiVersion(minor), rest)),
        found if found > (1, MAX_VERSION) => Err(BadVersion::TooNew(version.to_owned())),
        _ => Err(BadVersion::TooOld(version.to_owned())),
    }
}

/// Whether a path is normalised: no segment is empty, `.` or `..`, even after percent-decoding.
///
/// An engine removes such segments. It would then serve a different path from the one that the gateway checked.
pub fn is_clean(path: &str) -> bool {
    let decoded = percent_decode_str(path).collect::<Vec<u8>>();
    let Some((b'/', rest)) = decoded.split_first() else {
        return false;
    };
    let mut parts = rest.split(|&byte| byte == b'/');
    parts.all(|part| !matches!(part, b"" | b"." | b"..")) && !rest.contains(&0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_split_off_and_checked() {
        let newest = ApiVersion::default();
        assert_eq!(split_version("/nodes"), Ok((newest, "/nodes")));
        assert_eq!(split_version("/version"), Ok((newest, "/version")));
        assert_eq!(split_version("/volumes/a"), Ok((newest, "/volumes/a")));
        assert_eq!(
            split_version("/v1.41/nodes"),
            Ok((ApiVersion(41), "/nodes"))
        );
        // Nothing follows the version, so the path is unknown.
        assert_eq!(split_version("/v1.41"), Ok((newest, "/v1.41")));
        let refusal = |path| split_version(path).unwrap_err().to_string();
        assert_eq!(
            refusal("/v9.99/services"),
            "client version 9.99 is too new. Maximum supported API version is 1.55"
        );
        assert!(refusal("/v1.56/x").contains("too new"));
        assert!(refusal("/v99999999999/x").contains("too new"));
        assert!(refusal("/v1.99999999999/x").contains("too new"));
        assert!(refusal("/v1.23/x").contains("1.23 is too old"));
        assert!(refusal("/v1/x").contains("too old"));
        assert!(refusal("/v1.4.1/x").contains("too old"));
        assert!(refusal("/v./x").contains("too old"));
    }

    #[test]
    fn paths_cannot_escape() {
        for path in [
            "/containers/json",
            "/images/a%2Fb/json",
            "/images/a/b:1/json",
        ] {
            assert!(is_clean(path), "{path}");
        }
        for path in [
            "",
            "*",
            "//containers",
            "/containers/",
            "/containers/../services",
            "/containers/%2e%2E/services",
            "/containers/..%2Fservices",
            "/containers/./json",
            "/containers/a%00",
        ] {
            assert!(!is_clean(path), "{path}");
        }
    }
}
