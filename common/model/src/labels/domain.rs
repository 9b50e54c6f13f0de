//! The names under which the proxy serves a service.

use std::{fmt, str::FromStr};

/// The longest name, and its longest part. The name also becomes that of a resource.
const MAX_NAME: usize = 200;
const MAX_PART: usize = 63;

/// A host name in lower case. It has only letters, digits, `-` and dots, so it is safe inside of a rule or a URL.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Domain(String);

impl Domain {
    /// Returns the name.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether a certificate with this name is valid for the domain. A wildcard stands for one part.
    pub fn matches(&self, name: &str) -> bool {
        let parent = self.0.split_once('.').map(|(_, parent)| parent);
        name == self.0 || name.strip_prefix("*.") == parent
    }
}

impl FromStr for Domain {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_part = |part: &str| {
            let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
            (1..=MAX_PART).contains(&part.len())
                && part.bytes().all(is_plain)
                && part.trim_matches('-') == part
        };
        let ends_in_word = text
            .rsplit_once('.')
            .is_some_and(|(_, last)| last.starts_with(|first: char| first.is_ascii_alphabetic()));
        if text.len() <= MAX_NAME && ends_in_word && text.split('.').all(is_part) {
            return Ok(Self(text.to_ascii_lowercase()));
        }
        let remedy = if !text.is_ascii() {
            "write it in Punycode, with xn--"
        } else if text.starts_with("*.") {
            "name each domain, also with a wildcard certificate"
        } else if text.contains(':') {
            "write it without a port; the label skep.domain.port has that of the container"
        } else {
            "write a name such as shop.example.com"
        };
        let start = String::from_iter(text.chars().take(MAX_PART));
        Err(format!("{start:?} is not a domain; {remedy}"))
    }
}

impl fmt::Display for Domain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_stands_for_one_part() {
        let domain: Domain = "a.b.example".parse().unwrap();
        let names = ["a.b.example", "*.b.example", "*.example", "b.example"];
        assert_eq!(
            names.map(|name| domain.matches(name)),
            [true, true, false, false]
        );
    }
}
