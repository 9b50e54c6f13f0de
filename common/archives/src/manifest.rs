//! The documents that describe an image: index, manifest and configuration.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, de::DeserializeOwned};

use crate::{
    Error, HealthCheck, ImageConfig, Limits, Platform, digest::Digest, error::invalid, json,
};

/// The largest index, manifest or configuration that is read. Registries accept at most 4 MiB.
pub const MAX_DOCUMENT: u64 = 8 << 20;

/// A reference to content.
#[derive(Clone, Debug, Deserialize)]
pub struct Descriptor {
    /// The digest of the content.
    pub digest: Digest,
    /// Its size in bytes.
    #[serde(default)]
    pub size: u64,
    /// Other addresses of the content. As in Docker for Linux, they are never asked.
    #[serde(default)]
    pub urls: Vec<String>,
    /// The platform of an image in an index.
    pub platform: Option<Platform>,
    /// Further facts, such as its name.
    #[serde(default)]
    pub annotations: BTreeMap<String, String>,
}

/// An image, or a list of images for several platforms.
#[derive(Debug)]
pub enum Document {
    /// The images for several platforms.
    Image(Manifest),
    /// One image.
    Index(Vec<Descriptor>),
}

/// The manifest of an image for one platform.
#[derive(Debug)]
pub struct Manifest {
    /// The configuration.
    pub config: Descriptor,
    /// The layers, the lowest first.
    pub layers: Vec<Descriptor>,
}

impl Document {
    /// Parses an index or a manifest. Its fields say which one it is, because old indexes have no media type.
    pub fn parse(bytes: &[u8]) -> Result<Self, Error> {
        #[derive(Deserialize)]
        struct Any {
            manifests: Option<Vec<Descriptor>>,
            config: Option<Descriptor>,
            #[serde(default)]
            layers: Vec<Descriptor>,
        }
        let Any {
            manifests,
            config,
            layers,
        } = parse(bytes, "manifest")?;
        match (manifests, config) {
            (Some(entries), _) => Ok(Self::Index(entries)),
            (None, Some(config)) => Ok(Self::Image(Manifest { config, layers })),
            (None, None) => Err(invalid!(
                "the manifest has no configuration; images of the format before 2016 must be built again"
            )),
        }
    }
}

/// Parses JSON. Errors name the document as `what`.
pub fn parse<T: DeserializeOwned>(bytes: &[u8], what: &str) -> Result<T, Error> {
    json::from_slice(bytes).map_err(|error| invalid!("the {what} is not valid: {error}"))
}

impl Descriptor {
    /// Returns how well the image runs on a platform, or `None` if it does not. Less is better.
    pub fn distance(&self, platform: &Platform) -> Option<u32> {
        platform.distance(self.platform.as_ref().unwrap_or(&Platform::default()))
    }
}

impl Platform {
    /// Returns the images of an index that run on this platform, best match first.
    pub fn select<'a>(&self, index: &'a [Descriptor]) -> Vec<&'a Descriptor> {
        let mut fitting: Vec<_> = index
            .iter()
            .filter(|it| it.distance(self).is_some())
            .collect();
        fitting.sort_by_key(|image| image.distance(self));
        fitting
    }
}

/// Checks the configuration of an image that is to be added. Returns the digests of its unpacked layers.
pub fn check_config(bytes: &[u8], layers: usize, limits: &Limits) -> Result<Vec<Digest>, Error> {
    let (ImageConfig { os, .. }, digests) = parse_config(bytes, limits)?;
    if !os.is_empty() && !os.eq_ignore_ascii_case("linux") {
        return Err(invalid!("the image is for {os:?}; use one for Linux"));
    }
    match digests.len() == layers {
        true => Ok(digests),
        false => Err(invalid!(
            "the configuration does not describe the layers of the manifest"
        )),
    }
}

/// Parses the configuration of an image. Returns it with the digests of the unpacked layers.
pub fn parse_config(bytes: &[u8], limits: &Limits) -> Result<(ImageConfig, Vec<Digest>), Error> {
    let raw: RawConfig = parse(bytes, "image configuration")?;
    let layers = raw.rootfs.diff_ids;
    if layers.len() > limits.layers {
        let (count, limit) = (layers.len(), limits.layers);
        return Err(invalid!(
            "the image has {count} layers; the limit is {limit}"
        ));
    }
    let run = raw.config;
    let config = ImageConfig {
        entrypoint: run.entrypoint,
        command: run.cmd,
        env: run.env,
        working_dir: match run.working_dir {
            path if path.starts_with('/') => path,
            path => format!("/{path}"),
        },
        user: run.user,
        stop_signal: Some(run.stop_signal).filter(|signal| !signal.is_empty()),
        // Without a test, the times still apply to the test of a service.
        health_check: Some(run.healthcheck.into()).filter(|it| *it != HealthCheck::default()),
        exposed_ports: run.exposed_ports.into_keys().collect(),
        volumes: run.volumes.into_keys().collect(),
        labels: run.labels,
        os: raw.os,
        architecture: raw.architecture,
        created: raw.created.as_str().unwrap_or_default().to_owned(),
    };
    Ok((config, layers))
}

#[derive(Deserialize)]
struct RawConfig {
    #[serde(default)]
    architecture: String,
    #[serde(default)]
    os: String,
    #[serde(default)]
    created: serde_json::Value,
    #[serde(default)]
    config: RawRun,
    rootfs: RawLayers,
}

#[derive(Deserialize)]
struct RawLayers {
    #[serde(default)]
    diff_ids: Vec<Digest>,
}

type Set = BTreeMap<String, serde::de::IgnoredAny>;

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct RawRun {
    user: String,
    exposed_ports: Set,
    env: Vec<String>,
    #[serde(deserialize_with = "json::words")]
    entrypoint: Vec<String>,
    #[serde(deserialize_with = "json::words")]
    cmd: Vec<String>,
    volumes: Set,
    working_dir: String,
    labels: BTreeMap<String, String>,
    stop_signal: String,
    healthcheck: RawCheck,
}

/// Durations are nanoseconds. Only positive numbers count as set.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct RawCheck {
    test: Vec<String>,
    interval: i64,
    timeout: i64,
    start_period: i64,
    start_interval: i64,
    retries: i64,
}

impl From<RawCheck> for HealthCheck {
    fn from(raw: RawCheck) -> Self {
        let duration = |nanos: i64| (nanos > 0).then(|| Duration::from_nanos(nanos.unsigned_abs()));
        Self {
            test: raw.test,
            interval: duration(raw.interval),
            timeout: duration(raw.timeout),
            start_period: duration(raw.start_period),
            start_interval: duration(raw.start_interval),
            retries: u32::try_from(raw.retries)
                .ok()
                .filter(|retries| *retries > 0),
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
        assert_eq!(selected(("linux", "arm64", "v8"), &index[..3]), Some(2));
        assert_eq!(selected(("linux", "amd64", "v3"), &index), Some(0));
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
