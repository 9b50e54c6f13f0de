//! Checks the options of Traefik's routers, services and middlewares, and writes them as JSON.

use std::{collections::BTreeMap, num::NonZeroU16, sync::LazyLock};

use serde_json::{Map, Value};

/// The longest key, and its largest number of parts.
const MAX_KEY: usize = 300;
const MAX_PARTS: usize = 16;
/// Traefik's file provider uses this character to separate the items of a list.
const SEPARATOR: char = '║';

#[derive(Clone, Copy, PartialEq, Eq)]
enum Type {
    Text,
    Bool,
    Int,
    /// A number for which Traefik reserves memory.
    Count,
    Port,
    Duration,
    /// A group of options, which the value `true` turns on with their defaults.
    Section,
}

#[derive(Clone, Copy)]
struct Known {
    value: Type,
    /// The minor version of Traefik 3 that has added it.
    since: u32,
}

/// By keys such as `http.routers.rule`.
static KNOWN: LazyLock<BTreeMap<String, Known>> = LazyLock::new(|| {
    let (mut known, mut section) = (BTreeMap::new(), "");
    for line in include_str!("options.txt").lines() {
        match Vec::from_iter(line.split(' '))[..] {
            ["#", ..] | [] | [""] => {}
            [name] => section = name.trim_matches(['[', ']']),
            [option, value, ref since @ ..] => {
                let value = match value {
                    "bool" => Type::Bool,
                    "int" => Type::Int,
                    "count" => Type::Count,
                    "port" => Type::Port,
                    "duration" => Type::Duration,
                    "section" => Type::Section,
                    _ => Type::Text,
                };
                let since = since.iter().find_map(|minor| minor.parse().ok());
                let since = since.unwrap_or_default();
                known.insert(format!("{section}.{option}"), Known { value, since });
            }
        }
    }
    known
});

/// The reason why Traefik would reject an option.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    /// Traefik has no such option.
    #[error("is not an option of Traefik 3.7")]
    Unknown,
    /// The image of the proxy is older than this minor version.
    #[error("needs Traefik 3.{0}")]
    TooNew(u32),
    /// The value has another type.
    #[error("has a value that Traefik cannot read")]
    Value,
}

/// The valid options of one object. Their keys are in lower case, apart from the names of headers and plugins.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Options<'a>(BTreeMap<String, &'a str>);

impl<'a> Options<'a> {
    /// Adds an option of a section such as `http.routers`, if Traefik 3.`minor` accepts it.
    pub(super) fn add(
        &mut self,
        section: &str,
        key: &str,
        value: &'a str,
        minor: u32,
    ) -> Result<(), Rejection> {
        let parts = Vec::from_iter(key.split('.'));
        if key.len() > MAX_KEY || parts.len() > MAX_PARTS || !parts.iter().all(|part| is_part(part))
        {
            return Err(Rejection::Unknown);
        }
        let lower = key.to_ascii_lowercase();
        let find = |option: &str| KNOWN.get(&format!("{section}.{option}")).copied();
        let text = Known {
            value: Type::Text,
            since: 0,
        };
        // The last part of an option such as `headers.customrequestheaders.NAME` is the key of a map.
        let map_entry = lower
            .rsplit_once('.')
            .filter(|(_, name)| !name.contains('['))
            .and_then(|(map, _)| Some((find(&format!("{map}.*"))?, map.len())));
        let (known, kept) = match map_entry {
            // Skep orders the certificates, so these options only turn TLS on.
            _ if find("tls").is_some()
                && (lower == "tls.certresolver" || lower.starts_with("tls.domains[")) =>
            {
                self.0.entry("tls".to_owned()).or_insert("true");
                return Ok(());
            }
            _ if section == "http.middlewares" && lower.starts_with("plugin.") => {
                (text, "plugin.".len())
            }
            Some(entry) => entry,
            None => (find(&lower).ok_or(Rejection::Unknown)?, key.len()),
        };
        if known.since > minor {
            return Err(Rejection::TooNew(known.since));
        } else if value.contains(SEPARATOR) || !known.value.accepts(value) {
            return Err(Rejection::Value);
        }
        let key = format!("{}{}", &lower[..kept], &key[kept..]);
        let is_off =
            known.value == Type::Section && !["", "true"].contains(&&*value.to_lowercase());
        self.0.insert(key, if is_off { "false" } else { value });
        Ok(())
    }

    pub(super) fn set(&mut self, key: &str, value: &'a str) {
        self.0.insert(key.to_owned(), value);
    }

    /// Returns the value of an option. It is empty if the option is absent.
    pub fn get(&self, key: &str) -> &'a str {
        self.0.get(key).copied().unwrap_or_default()
    }

    /// Whether it has an option, or one below it.
    pub fn has(&self, key: &str) -> bool {
        self.0.keys().any(|own| is_below(own, key))
    }

    /// Returns the first part of each key. For a middleware, that is its type.
    pub(super) fn groups(&self) -> impl Iterator<Item = &str> {
        self.0.keys().filter_map(|key| key.split('.').next())
    }

    /// Returns a copy without these options and those below them.
    pub(super) fn without(&self, keys: &[&str]) -> Self {
        let mut rest = self.clone();
        rest.0
            .retain(|own, _| !keys.iter().any(|key| is_below(own, key)));
        rest
    }

    /// Returns nested objects with texts, which Traefik's file provider reads exactly as it reads labels.
    pub fn to_json(&self) -> Value {
        let mut root = Value::Object(Map::new());
        // A section sorts before its options.
        'options: for (key, value) in &self.0 {
            let mut place = &mut root;
            for part in key.replace('[', ".[").split('.') {
                if place == "false" {
                    continue 'options;
                } else if !place.is_object() {
                    *place = Value::Object(Map::new());
                }
                place = &mut place[part];
            }
            *place = Value::from(*value);
        }
        root
    }
}

fn is_below(key: &str, section: &str) -> bool {
    let rest = key.strip_prefix(section);
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

/// Whether a text is a name, optionally followed by an index such as `[0]`.
fn is_part(text: &str) -> bool {
    let indexed = text.strip_suffix(']').and_then(|rest| rest.split_once('['));
    let (name, index) = indexed.unwrap_or((text, "0"));
    is_name(name) && index.parse::<u16>().is_ok()
}

/// Whether a text can be the name of an object. It has none of the characters that separate names.
pub(super) fn is_name(text: &str) -> bool {
    let is_plain = |letter: char| letter.is_ascii_graphic() && !"@:,[]".contains(letter);
    (1..=MAX_KEY).contains(&text.len()) && text.chars().all(is_plain)
}

/// Reads a boolean as Go does.
pub(super) fn boolean(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "True" | "TRUE" => Some(true),
        "0" | "f" | "F" | "false" | "False" | "FALSE" => Some(false),
        _ => None,
    }
}

impl Type {
    fn accepts(self, text: &str) -> bool {
        match self {
            Self::Text | Self::Section => true,
            Self::Bool => boolean(text).is_some(),
            Self::Int => text.parse::<i64>().is_ok(),
            Self::Count => text.parse::<u16>().is_ok(),
            Self::Port => text.parse::<NonZeroU16>().is_ok(),
            Self::Duration => text.parse::<i64>().is_ok() || is_duration(text),
        }
    }
}

/// Whether Go can read a duration such as `1m30s`.
fn is_duration(text: &str) -> bool {
    /// Go counts nanoseconds in 63 bits.
    const MAX_SECONDS: f64 = 9e9;
    let is_number = |letter: char| letter.is_ascii_digit() || letter == '.';
    let (mut rest, mut seconds) = (text.strip_prefix(['-', '+']).unwrap_or(text), 0.0);
    loop {
        let (number, tail) = rest.split_at(rest.find(|letter| !is_number(letter)).unwrap_or(0));
        let (unit, tail) = tail.split_at(tail.find(is_number).unwrap_or(tail.len()));
        let factor = match unit {
            "ns" => 1e-9,
            "us" | "µs" => 1e-6,
            "ms" => 1e-3,
            "s" => 1.0,
            "m" => 60.0,
            "h" => 3600.0,
            _ => return false,
        };
        seconds += number.parse().unwrap_or(MAX_SECONDS / factor * 2.0) * factor;
        if tail.is_empty() {
            return seconds < MAX_SECONDS;
        }
        rest = tail;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_option_that_would_break_the_routes_file_is_rejected() {
        let (unknown, value) = (Err(Rejection::Unknown), Err(Rejection::Value));
        for (key, text, expected) in [
            ("rateLimit.Period", "1m30.5s", Ok(())),
            ("ratelimit.period", "60", Ok(())),
            ("ratelimit.period", "1d", value),
            ("ratelimit.period", "s", value),
            ("ratelimit.period", "1m30", value),
            ("ratelimit.period", "", value),
            ("ratelimit.period", "9999999h", value),
            ("ratelimit.average", "1.5", value),
            ("ratelimit.redis.poolsize", "-1", value),
            ("ratelimit", "true", unknown),
            ("ratelimit.average.a", "1", unknown),
            ("headers.framedeny", "yes", value),
            ("headers.customrequestheaders", "a", unknown),
            ("headers.customrequestheaders.a.b", "c", unknown),
            ("headers.customrequestheaders.a[0]", "c", unknown),
            ("ipallowlist.sourcerange[0]", "::1", unknown),
            ("plugin.a..b", "c", unknown),
            ("plugin.a.b", "║x", value),
            ("retry.timeout", "1s", Err(Rejection::TooNew(7))),
        ] {
            let result = Options::default().add("http.middlewares", key, text, 4);
            assert_eq!(result, expected, "{key}={text}");
        }
    }

    #[test]
    fn only_the_names_that_users_choose_keep_their_case() {
        let mut options = Options::default();
        for (key, value) in [
            ("Headers.customResponseHeaders.X-Frame", ""),
            ("plugin.Geo.Rules[0].Name", "a"),
            ("compress", "true"),
            ("compress.minResponseBodyBytes", "1"),
            ("contenttype", "no"),
            ("contenttype.autodetect", "true"),
        ] {
            options.add("http.middlewares", key, value, 7).unwrap();
        }
        let expected = json!({
            "headers": { "customresponseheaders": { "X-Frame": "" } },
            "plugin": { "Geo": { "Rules": { "[0]": { "Name": "a" } } } },
            "compress": { "minresponsebodybytes": "1" },
            "contenttype": "false",
        });
        assert_eq!(options.to_json(), expected);
    }
}
