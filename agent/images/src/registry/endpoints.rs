//! Decides which servers are asked for an image, and which of them need no verified TLS.

use std::net::IpAddr;

use ipnet::IpNet;
use reqwest::Url;
use skep_model::image::{DOCKER_HUB, Reference};

use crate::{Error, Settings, error::invalid};

/// A registry or a mirror.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Endpoint {
    /// `HOST[:PORT]`, as in settings, in `certs.d` and in logins.
    pub(super) name: String,
    /// The address of `/v2/`.
    pub(super) root: Url,
}

impl Endpoint {
    pub(super) fn of(registry: &str) -> Result<Self, Error> {
        let host = if registry == DOCKER_HUB {
            "registry-1.docker.io"
        } else {
            registry
        };
        let root = Url::parse(&format!("https://{host}/v2/"));
        let root = root.map_err(|error| invalid!("{registry} is not a valid address: {error}"))?;
        Ok(Self {
            name: registry.to_owned(),
            root,
        })
    }

    fn mirror(text: &str) -> Result<Self, Error> {
        let url = Url::parse(&format!("{}/v2/", text.trim_end_matches('/'))).ok();
        let root = url.filter(|url| {
            let is_plain =
                url.query().or(url.fragment()).is_none() && !url.authority().contains('@');
            is_plain && ["http", "https"].contains(&url.scheme())
        });
        // The text can contain a password.
        let shown = text.rsplit('@').next().unwrap_or_default();
        let root = root.ok_or_else(|| {
            invalid!(
                "the registry mirror {shown:?} is not valid; use http[s]://HOST[:PORT][/PATH], without a login"
            )
        })?;
        Ok(Self {
            name: root.authority().to_owned(),
            root,
        })
    }
}

/// The checked settings for registries.
#[derive(Debug, Default)]
pub(super) struct Endpoints {
    mirrors: Vec<Endpoint>,
    insecure_names: Vec<String>,
    insecure_subnets: Vec<IpNet>,
}

impl Endpoints {
    pub(super) fn new(settings: &Settings) -> Result<Self, Error> {
        let mut endpoints = Self::default();
        // An empty environment variable arrives as one empty value.
        for text in settings.registry_mirrors.iter().filter(|it| !it.is_empty()) {
            endpoints.mirrors.push(Endpoint::mirror(text)?);
        }
        for text in settings
            .insecure_registries
            .iter()
            .filter(|it| !it.is_empty())
        {
            let name = text
                .strip_prefix("http://")
                .or(text.strip_prefix("https://"));
            let name = name.unwrap_or(text);
            if let Ok(subnet) = name.parse() {
                endpoints.insecure_subnets.push(subnet);
            } else if !name.contains('/') && Endpoint::of(name).is_ok() {
                endpoints.insecure_names.push(name.to_owned());
            } else {
                return Err(invalid!(
                    "the insecure registry {text:?} is not valid; use HOST[:PORT], or a subnet such as 10.0.0.0/8"
                ));
            }
        }
        Ok(endpoints)
    }

    /// Returns the mirrors for an image. As in Docker, they only stand for Docker Hub.
    pub(super) fn mirrors(&self, image: &Reference<'_>) -> &[Endpoint] {
        if image.registry() == DOCKER_HUB {
            &self.mirrors
        } else {
            &[]
        }
    }

    /// Returns whether the operator has named a server as insecure. A name without a port stands for all ports.
    pub(super) fn is_insecure_name(&self, endpoint: &Endpoint) -> bool {
        let host = endpoint.root.host_str().unwrap_or_default();
        let mut names = self.insecure_names.iter();
        names.any(|name| {
            name.eq_ignore_ascii_case(&endpoint.name) || name.eq_ignore_ascii_case(host)
        })
    }

    pub(super) fn is_insecure_address(&self, address: IpAddr) -> bool {
        address.is_loopback() || self.insecure_subnets.iter().any(|it| it.contains(&address))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn endpoints(mirrors: &[&str], insecure: &[&str]) -> Result<Endpoints, Error> {
        let list = |texts: &[&str]| texts.iter().map(|it| (*it).to_owned()).collect();
        Endpoints::new(&Settings {
            registry_mirrors: list(mirrors),
            insecure_registries: list(insecure),
            ..Settings::default()
        })
    }

    #[test]
    fn only_local_and_named_registries_are_insecure() {
        let all = endpoints(&[], &["http://old:5000", "lab", "10.1.0.0/16", ""]).unwrap();
        for (name, expected) in [
            ("old:5000", true),
            ("old:5001", false),
            ("lab:1", true),
            ("lab.test", false),
            ("docker.io", false),
        ] {
            assert_eq!(
                all.is_insecure_name(&Endpoint::of(name).unwrap()),
                expected,
                "{name}"
            );
        }
        for (address, expected) in [
            ("::1", true),
            ("127.0.0.9", true),
            ("10.1.2.3", true),
            ("10.2.0.1", false),
        ] {
            assert_eq!(
                all.is_insecure_address(address.parse().unwrap()),
                expected,
                "{address}"
            );
        }
    }

    #[test]
    fn mirrors_stand_only_for_docker_hub() {
        let all = endpoints(&["https://a.test/hub/", "http://b.test:5000"], &[]).unwrap();
        let mirrors = |image| {
            let mirrors = all.mirrors(&Reference::parse(image).unwrap()).iter();
            mirrors
                .map(|it| format!("{} {}", it.name, it.root))
                .collect::<Vec<_>>()
        };
        assert_eq!(
            mirrors("nginx"),
            [
                "a.test https://a.test/hub/v2/",
                "b.test:5000 http://b.test:5000/v2/"
            ]
        );
        assert!(mirrors("c.test/nginx").is_empty());
    }

    #[test]
    fn settings_that_would_have_no_effect_are_refused() {
        for mirror in [
            "a.test",
            "a.test:5000",
            "ftp://a.test",
            "https://a.test?b",
            "https://me:secret@a.test",
        ] {
            let error = endpoints(&[mirror], &[]).unwrap_err().to_string();
            assert!(
                error.contains("use http") && !error.contains("secret"),
                "{error}"
            );
        }
        for insecure in ["a.test/app", "10.0.0.0/33", "a.test:port", "ftp://a.test"] {
            assert!(endpoints(&[], &[insecure]).is_err(), "{insecure}");
        }
    }
}
