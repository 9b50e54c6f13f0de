//! The types of the values of labels.

use std::{net::IpAddr, time::Duration};

use crate::{
    constraint::Subject,
    placement::{self, Rule, Strategy, Target},
};

/// A type that is written as the value of a label.
pub trait Value: Sized {
    /// How users write it.
    const FORM: &'static str;

    /// Reads a value.
    ///
    /// # Errors
    /// Says what is wrong with the text.
    fn parse(text: &str) -> Result<Self, String>;
}

fn or_form<T: Value>(value: Option<T>, text: &str) -> Result<T, String> {
    value.ok_or_else(|| format!("'{text}' is not {}", T::FORM))
}

impl Value for bool {
    const FORM: &'static str = "true or false";

    fn parse(text: &str) -> Result<Self, String> {
        or_form(text.parse().ok(), text)
    }
}

impl Value for String {
    const FORM: &'static str = "a text";

    fn parse(text: &str) -> Result<Self, String> {
        or_form(Some(text.to_owned()).filter(|text| !text.is_empty()), text)
    }
}

impl Value for Vec<String> {
    const FORM: &'static str = "names and paths, separated by commas";

    fn parse(text: &str) -> Result<Self, String> {
        let names = text.split(',').map(|name| String::parse(name.trim()).ok());
        or_form(names.collect(), text)
    }
}

impl Value for Duration {
    const FORM: &'static str = "a duration such as 30s or 5m";

    fn parse(text: &str) -> Result<Self, String> {
        or_form(humantime::parse_duration(text).ok(), text)
    }
}

impl Value for IpAddr {
    const FORM: &'static str = "an IP address at which other hosts can reach a node";

    fn parse(text: &str) -> Result<Self, String> {
        let is_usable = |it: &Self| !(it.is_loopback() || it.is_unspecified() || it.is_multicast());
        or_form(text.parse().ok().filter(is_usable), text)
    }
}

impl Value for Strategy {
    const FORM: &'static str = "one of spread, binpack, random";

    fn parse(text: &str) -> Result<Self, String> {
        match text.trim() {
            "spread" => Ok(Self::Spread),
            "binpack" => Ok(Self::Binpack),
            "random" => Ok(Self::Random),
            other => Err(format!("'{other}' is not {}", Self::FORM)),
        }
    }
}

impl Value for Vec<Rule<Subject>> {
    const FORM: &'static str = "rules such as `node.labels.disk==~ssd*`";

    fn parse(text: &str) -> Result<Self, String> {
        placement::parse(text, |key| match Subject::parse(key) {
            Subject::Unknown => Err(format!(
                "'{key}' is not a property of a node. A label of a node is 'node.labels.NAME'"
            )),
            subject => Ok(subject),
        })
    }
}

impl Value for Vec<Rule<Target>> {
    const FORM: &'static str = "rules such as `service!=batch`";

    fn parse(text: &str) -> Result<Self, String> {
        placement::parse(text, |key| match key.strip_prefix("service.labels.") {
            _ if key == "service" => Ok(Target::Name),
            Some(name) if !name.is_empty() => Ok(Target::Label(name.to_owned())),
            _ => Err(format!(
                "'{key}' is neither 'service' nor 'service.labels.NAME'"
            )),
        })
    }
}
