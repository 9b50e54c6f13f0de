//! The parameters of a request.

use std::num::{IntErrorKind, ParseIntError};

use super::Filters;
use crate::error::Error;

/// The parameters after the `?` of a request.
#[derive(Clone, Debug, Default)]
pub struct Query(Vec<(String, String)>);

impl Query {
    /// Reads the part of a URL after the `?`.
    pub fn parse(query: &str) -> Self {
        Self(
            form_urlencoded::parse(query.as_bytes())
                .into_owned()
                .collect(),
        )
    }

    /// Returns the first value of a parameter, or an empty text.
    pub fn get(&self, name: &str) -> &str {
        let found = self.0.iter().find(|(key, _)| key == name);
        found.map_or("", |(_, value)| value)
    }

    /// Returns a parameter as a flag. It is false if it is absent, empty, `0`, `no`, `false` or `none`.
    pub fn flag(&self, name: &str) -> bool {
        let value = self.get(name).trim().to_ascii_lowercase();
        !matches!(&*value, "" | "0" | "no" | "false" | "none")
    }

    /// Parses an optional boolean parameter.
    ///
    /// # Errors
    /// Fails if the value is not a boolean.
    pub fn strict_flag(&self, name: &str) -> Result<bool, Error> {
        match self.get(name) {
            "" | "0" | "f" | "F" | "FALSE" | "false" | "False" => Ok(false),
            "1" | "t" | "T" | "TRUE" | "true" | "True" => Ok(true),
            other => Err(Error::invalid(format!(
                "invalid value for {name}: {other}: strconv.ParseBool: parsing {other:?}: invalid syntax"
            ))),
        }
    }

    /// Parses the parameter `version` of an update.
    ///
    /// # Errors
    /// Fails if the value is not a number. The error is the text that engines append to their message.
    pub fn version(&self) -> Result<u64, String> {
        let text = self.get("version");
        text.parse().map_err(|error: ParseIntError| {
            let reason = match error.kind() {
                IntErrorKind::PosOverflow => "value out of range",
                _ => "invalid syntax",
            };
            format!("'{text}': strconv.ParseUint: parsing {text:?}: {reason}")
        })
    }

    /// Returns the filters, which must be among `known`.
    ///
    /// # Errors
    /// Fails if the filters are not JSON, or if a filter is unknown.
    pub fn filters(&self, known: &[&str]) -> Result<Filters, Error> {
        Filters::parse(self.get("filters"), known)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truth_has_two_spellings() {
        let query = Query::parse("a=1&b=True&c=no&d=&e=maybe&f=a+b%2F");
        assert!(query.flag("a") && query.flag("b") && query.flag("e"));
        assert!(!query.flag("c") && !query.flag("d") && !query.flag("absent"));
        assert!(query.strict_flag("b").unwrap() && !query.strict_flag("absent").unwrap());
        assert!(query.strict_flag("c").is_err());
        assert_eq!(query.get("f"), "a b/");
    }

    #[test]
    fn a_missing_version_is_told_as_go_does() {
        assert_eq!(Query::parse("version=12").version(), Ok(12));
        assert_eq!(
            Query::parse("").version().unwrap_err(),
            r#"'': strconv.ParseUint: parsing "": invalid syntax"#
        );
        let large = Query::parse("version=99999999999999999999").version();
        assert!(large.unwrap_err().ends_with("value out of range"));
    }
}
