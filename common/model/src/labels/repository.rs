//! The address of a backup repository that a drill may reach.

use std::{fmt, net::Ipv6Addr, str::FromStr};

use super::values::Value;

/// The largest number of repositories.
const MAX_REPOSITORIES: usize = 20;

/// A TCP port of a host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Repository {
    /// A name, or an IP address without brackets.
    pub host: String,
    /// Never 0.
    pub port: u16,
}

impl FromStr for Repository {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parse = || {
            let (host, port) = text.trim().rsplit_once(':')?;
            let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
            let host = match host.strip_prefix('[') {
                Some(rest) => rest
                    .strip_suffix(']')?
                    .parse::<Ipv6Addr>()
                    .ok()?
                    .to_string(),
                None => ((1..=253).contains(&host.len()) && host.bytes().all(is_plain))
                    .then(|| host.to_owned())?,
            };
            let port = port.parse().ok().filter(|port| *port != 0)?;
            Some(Self { host, port })
        };
        parse().ok_or_else(|| format!("{text:.300?} is not HOST:PORT, such as s3.example.com:443"))
    }
}

impl fmt::Display for Repository {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host.contains(':') {
            true => write!(f, "[{}]:{}", self.host, self.port),
            false => write!(f, "{}:{}", self.host, self.port),
        }
    }
}

impl Value for Vec<Repository> {
    const FORM: &'static str = "up to 20 of HOST:PORT, separated by commas";

    fn parse(text: &str) -> Result<Self, String> {
        match text.split(',').count() <= MAX_REPOSITORIES {
            true => text.split(',').map(str::parse).collect(),
            false => Err(format!("it is not {}", Self::FORM)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_needs_a_plain_host_and_a_port() {
        for text in [
            "s3.example.com:443",
            "203.0.113.7:9000",
            "[2001:db8::1]:443",
        ] {
            assert_eq!(text.parse::<Repository>().unwrap().to_string(), text);
        }
        for text in [
            "",
            "host",
            ":443",
            "host:0",
            "https://host:443",
            "a b:1",
            "a\nb:1",
            "::1:443",
        ] {
            assert!(text.parse::<Repository>().is_err(), "{text}");
        }
    }
}
