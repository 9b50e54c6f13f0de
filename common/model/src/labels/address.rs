//! The addresses under which the proxy serves a service: a domain, and optionally a path.

use std::{fmt, str::FromStr};

use super::{Value, domain::Domain};

/// The largest number of entries in one label.
pub(super) const MAX_ENTRIES: usize = 20;
const MAX_PATH: usize = 200;
/// The longest entry that is decoded, in bytes.
const MAX_TEXT: usize = 1000;

/// A path without a final slash. The path of a whole domain is empty. A path is safe inside of a rule or a URL.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Path(String);

impl Path {
    /// Returns the text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether it stands for a whole domain.
    pub fn is_root(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether `other` is this path, or is below it.
    pub fn covers(&self, other: &Self) -> bool {
        let rest = other.0.strip_prefix(&self.0);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }
}

impl FromStr for Path {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let path = text.strip_suffix("/*").unwrap_or(text);
        let path = path.strip_suffix('/').unwrap_or(path);
        let is_segment = |segment: &str| {
            let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
            !["", ".", ".."].contains(&segment) && segment.bytes().all(is_plain)
        };
        let mut segments = path.split('/');
        if path.len() <= MAX_PATH && segments.next() == Some("") && segments.all(is_segment) {
            return Ok(Self(path.to_owned()));
        }
        Err(format!(
            "{:?} is not a path; write one such as /api, with only letters, digits and -._~",
            String::from_iter(text.chars().take(MAX_PATH))
        ))
    }
}

/// A domain with a path.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Address {
    /// The domain.
    pub domain: Domain,
    /// The path, with all paths below it.
    pub path: Path,
}

impl FromStr for Address {
    type Err = String;

    /// Also accepts an address as a browser shows it.
    fn from_str(text: &str) -> Result<Self, String> {
        let is_web = |scheme: &str| ["http", "https"].contains(&&*scheme.to_ascii_lowercase());
        let rest = match text.split_once("://") {
            Some((scheme, rest)) if is_web(scheme) => rest,
            _ => text,
        };
        let (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let host = host.strip_suffix(":443").unwrap_or(host);
        let host = host.strip_suffix('.').unwrap_or(host);
        let is_international = !host.is_ascii() && host.len() <= MAX_TEXT;
        let encoded = is_international.then(|| idna::domain_to_ascii(host).ok());
        Ok(Self {
            domain: encoded.flatten().as_deref().unwrap_or(host).parse()?,
            path: path.parse()?,
        })
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.domain, self.path.0)
    }
}

/// Removes the quotes that a list entry such as `- skep.domain="a.example"` leaves in the value.
pub(crate) fn unquote(text: &str) -> &str {
    let text = text.trim();
    let mut quotes = ['"', '\'', '`'].into_iter();
    let inner = quotes.find_map(|quote| {
        let inner = text.strip_prefix(quote)?.strip_suffix(quote)?;
        (!inner.contains(quote)).then_some(inner)
    });
    inner.unwrap_or(text)
}

/// Reads a list that has at least one entry.
pub(super) fn list<T: FromStr<Err = String>>(text: &str, limit: usize) -> Result<Vec<T>, String> {
    let text = unquote(text);
    let entries = text.strip_suffix(',').unwrap_or(text).split(',');
    if entries.clone().count() > limit {
        return Err(format!("it has more than {limit} entries"));
    }
    entries.map(|entry| unquote(entry).parse()).collect()
}

impl Value for Vec<Address> {
    const FORM: &'static str = "up to 20 domains, each with an optional path, separated by commas";

    fn parse(text: &str) -> Result<Self, String> {
        list(text, MAX_ENTRIES)
    }
}

impl Value for Vec<Domain> {
    const FORM: &'static str = "up to 20 domains, separated by commas";

    fn parse(text: &str) -> Result<Self, String> {
        let domain = |address: Address| match address.path.is_root() {
            true => Ok(address.domain),
            false => Err(format!("{address} has a path; write only the domain")),
        };
        list(text, MAX_ENTRIES)?.into_iter().map(domain).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_unambiguous_form_is_accepted() {
        for (text, expected) in [
            ("Shop.Example.com", "shop.example.com"),
            ("https://a.example/", "a.example"),
            ("HTTP://a.example.", "a.example"),
            ("a.example:443/Api/", "a.example/Api"),
            ("a.example/api/*", "a.example/api"),
            ("B\u{fc}cher.example", "xn--bcher-kva.example"),
            ("bu\u{308}cher.example", "xn--bcher-kva.example"),
            ("\"a.example, b.example/x\"", "a.example b.example/x"),
            ("'a.example', 'b.example'", "a.example b.example"),
            ("a.example,", "a.example"),
        ] {
            let addresses = Vec::<Address>::parse(text).unwrap();
            let texts = Vec::from_iter(addresses.iter().map(Address::to_string));
            assert_eq!(texts.join(" "), expected);
        }
    }

    #[test]
    fn an_address_with_odd_characters_is_refused() {
        for text in [
            "",
            ",",
            "localhost",
            "192.0.2.1",
            "*.example.com",
            "ftp://a.example",
            "user@a.example",
            "a.example:8000",
            "a..example",
            "-a.example",
            "a_b.example",
            "a b.example",
            "a.example`) || PathPrefix(`/",
            "\u{ff40}a.example",
            "{{env `X`}}.example",
            "a.example\nb",
            "a.example/`) || Path(`/",
            "a.example/{{a}}",
            "a.example/a?b",
            "a.example/%2f",
            "a.example//a",
            "a.example/a/../b",
            "a.example/*/a",
            &format!("{}.example", "a".repeat(64)),
            &format!("a.example/{}", "a".repeat(MAX_PATH)),
            &["a.example"; 21].join(","),
        ] {
            assert!(Vec::<Address>::parse(text).is_err(), "{text}");
        }
    }
}
