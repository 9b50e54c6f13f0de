//! The documents that describe an image: index, manifest and configuration.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, de::DeserializeOwned};

use crate::{Error, HealthCheck, ImageConfig, Limits, Platform, digest::Digest, error::invalid};

/// The largest index, manifest or configuration that is read. Registries accept at most 4 MiB.
pub(crate) const MAX_DOCUMENT: u64 = 8 << 20;

/// A reference to content.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Descriptor {
    pub(crate) digest: Digest,
    pub(crate) size: u64,
    pub(crate) platform: Option<Platform>,
    #[serde(default)]
    pub(crate) annotations: BTreeMap<String, String>,
}

/// An image, or a list of images for several platforms.
#[derive(Debug)]
pub(crate) enum Document {
    Image(Manifest),
    Index(Vec<Descriptor>),
}

/// The manifest of an image for one platform.
#[derive(Debug, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) config: Descriptor,
    pub(crate) layers: Vec<Descriptor>,
}

impl Document {
    /// Parses an index or a manifest. Its fields say which one it is, because old indexes have no media type.
    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, Error> {
        #[derive(Deserialize)]
        struct Any {
            manifests: Option<serde::de::IgnoredAny>,
            layers: Option<serde::de::IgnoredAny>,
        }
        #[derive(Deserialize)]
        struct Index {
            manifests: Vec<Descriptor>,
        }
        let any: Any = parse(bytes, "manifest")?;
        match (any.manifests, any.layers) {
            (Some(_), _) => Ok(Self::Index(parse::<Index>(bytes, "index")?.manifests)),
            (None, Some(_)) => Ok(Self::Image(parse(bytes, "manifest")?)),
            (None, None) => Err(invalid!(
                "the manifest has no layers; images of the format before 2016 must be built again"
            )),
        }
    }
}

pub(crate) fn parse<T: DeserializeOwned>(bytes: &[u8], what: &str) -> Result<T, Error> {
    serde_json::from_slice(bytes).map_err(|error| invalid!("the {what} is not valid: {error}"))
}

impl Platform {
    /// Returns how well an image fits, or `None` if it does not run here.
    fn fit(&self, described: &Self) -> Option<u8> {
        if described.os != self.os || described.architecture != self.architecture {
            return None;
        }
        if described.variant == self.variant {
            return Some(2);
        }
        // An ARM processor also runs images for older versions. Comparing strings works, because there is no `v10`.
        let is_older = described.variant.is_empty() || described.variant < self.variant;
        is_older.then_some(if described.variant.is_empty() { 0 } else { 1 })
    }

    /// Returns the images of an index that run on this platform, best match first.
    pub(crate) fn select<'a>(&self, index: &'a [Descriptor]) -> Vec<&'a Descriptor> {
        let fit = |image: &Descriptor| match &image.platform {
            Some(platform) => self.fit(platform),
            // An index with a single image may omit the platform.
            None => (index.len() == 1).then_some(0),
        };
        let mut fitting: Vec<_> = index.iter().filter(|image| fit(image).is_some()).collect();
        fitting.sort_by_key(|image| std::cmp::Reverse(fit(image)));
        fitting
    }
}

impl std::fmt::Display for Platform {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.os, self.architecture)?;
        match &*self.variant {
            "" => Ok(()),
            variant => write!(f, "/{variant}"),
        }
    }
}

/// Parses the configuration of an image. Returns it with the digests of the unpacked layers.
pub(crate) fn parse_config(
    bytes: &[u8],
    limits: &Limits,
) -> Result<(ImageConfig, Vec<Digest>), Error> {
    let raw: RawConfig = parse(bytes, "image configuration")?;
    let layers = raw.rootfs.diff_ids;
    if layers.len() > limits.layers {
        let (count, limit) = (layers.len(), limits.layers);
        return Err(invalid!(
            "the image has {count} layers; the limit is {limit}"
        ));
    }
    let run = raw.config.unwrap_or_default();
    let config = ImageConfig {
        entrypoint: run.entrypoint.unwrap_or_default(),
        command: run.cmd.unwrap_or_default(),
        env: run.env.unwrap_or_default(),
        working_dir: match run.working_dir {
            Some(path) if path.starts_with('/') => path,
            Some(path) => format!("/{path}"),
            None => "/".to_owned(),
        },
        user: run.user.unwrap_or_default(),
        stop_signal: run.stop_signal.filter(|signal| !signal.is_empty()),
        health_check: run
            .healthcheck
            .filter(|check| !check.test.is_empty())
            .map(Into::into),
        exposed_ports: run.exposed_ports.unwrap_or_default().into_keys().collect(),
        volumes: run.volumes.unwrap_or_default().into_keys().collect(),
        labels: run.labels.unwrap_or_default(),
        os: raw.os,
        architecture: raw.architecture,
    };
    Ok((config, layers))
}

#[derive(Deserialize)]
struct RawConfig {
    #[serde(default)]
    architecture: String,
    #[serde(default)]
    os: String,
    config: Option<RawRun>,
    rootfs: RawLayers,
}

#[derive(Deserialize)]
struct RawLayers {
    #[serde(default)]
    diff_ids: Vec<Digest>,
}

type Set = BTreeMap<String, serde::de::IgnoredAny>;

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RawRun {
    user: Option<String>,
    exposed_ports: Option<Set>,
    env: Option<Vec<String>>,
    entrypoint: Option<Vec<String>>,
    cmd: Option<Vec<String>>,
    volumes: Option<Set>,
    working_dir: Option<String>,
    labels: Option<BTreeMap<String, String>>,
    stop_signal: Option<String>,
    healthcheck: Option<RawCheck>,
}

/// Durations are nanoseconds. 0 means that the image does not set one.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct RawCheck {
    test: Vec<String>,
    interval: u64,
    timeout: u64,
    start_period: u64,
    start_interval: u64,
    retries: u32,
}

impl From<RawCheck> for HealthCheck {
    fn from(raw: RawCheck) -> Self {
        let duration = |nanos| Some(Duration::from_nanos(nanos)).filter(|time| !time.is_zero());
        Self {
            test: raw.test,
            interval: duration(raw.interval),
            timeout: duration(raw.timeout),
            start_period: duration(raw.start_period),
            start_interval: duration(raw.start_interval),
            retries: Some(raw.retries).filter(|retries| *retries > 0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn index(platforms: &[(&str, &str, &str)]) -> Vec<Descriptor> {
        let describe = |(position, (os, architecture, variant)): (usize, &(&str, &str, &str))| {
            serde_json::json!({
                "digest": Digest::of(&[position as u8]), "size": position,
                "platform": {"os": os, "architecture": architecture, "variant": variant},
            })
        };
        let manifests: Vec<_> = platforms.iter().enumerate().map(describe).collect();
        let text = serde_json::json!({ "manifests": manifests }).to_string();
        match Document::parse(text.as_bytes()).unwrap() {
            Document::Index(index) => index,
            Document::Image(_) => panic!("not an index"),
        }
    }

    fn selected(platform: (&str, &str, &str), index: &[Descriptor]) -> Option<u64> {
        let (os, architecture, variant) = platform;
        let platform = Platform {
            os: os.into(),
            architecture: architecture.into(),
            variant: variant.into(),
        };
        platform.select(index).first().map(|image| image.size)
    }

    #[test]
    fn the_best_platform_is_selected() {
        let index = index(&[
            ("linux", "amd64", ""),
            ("linux", "arm", "v6"),
            ("linux", "arm", "v7"),
            ("linux", "arm64", ""),
            ("unknown", "unknown", ""),
        ]);
        assert_eq!(selected(("linux", "amd64", ""), &index), Some(0));
        assert_eq!(selected(("linux", "arm", "v7"), &index), Some(2));
        assert_eq!(selected(("linux", "arm", "v6"), &index), Some(1));
        assert_eq!(selected(("linux", "arm", "v5"), &index), None);
        assert_eq!(selected(("linux", "arm64", "v8"), &index), Some(3));
        assert_eq!(selected(("linux", "s390x", ""), &index), None);
    }

    #[test]
    fn a_configuration_has_everything_that_a_container_needs() {
        let text = serde_json::json!({
            "architecture": "amd64", "os": "linux",
            "config": {
                "User": "app:7", "ExposedPorts": {"80/tcp": {}}, "Env": ["A=1"], "Cmd": ["run"],
                "Entrypoint": ["/init"], "Volumes": {"/data": {}}, "WorkingDir": "srv",
                "StopSignal": "SIGQUIT", "Labels": null, "OnBuild": null,
                "Healthcheck": {"Test": ["CMD", "true"], "Interval": 5_000_000_000u64, "Retries": 2},
            },
            "rootfs": {"type": "layers", "diff_ids": [Digest::of(b"")]},
        });
        let (config, layers) =
            parse_config(text.to_string().as_bytes(), &Limits::default()).unwrap();
        assert_eq!(layers, [Digest::of(b"")]);
        assert_eq!(config.command_line(None, &[]), ["/init", "run"]);
        assert_eq!(config.working_dir, "/srv");
        assert_eq!(
            (config.exposed_ports, config.volumes),
            (vec!["80/tcp".into()], vec!["/data".into()])
        );
        let check = config.health_check.unwrap();
        assert_eq!(check.interval, Some(Duration::from_secs(5)));
        assert_eq!((check.timeout, check.retries), (None, Some(2)));
        let few = Limits {
            layers: 0,
            ..Limits::default()
        };
        assert!(parse_config(text.to_string().as_bytes(), &few).is_err());
        let (config, _) = parse_config(br#"{"rootfs":{}}"#, &few).unwrap();
        assert_eq!(
            (&*config.working_dir, config.command_line(None, &[]).len()),
            ("/", 0)
        );
    }
}
