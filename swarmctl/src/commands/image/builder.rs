//! Runs the user's docker, podman or buildah.

use std::{
    env,
    ffi::OsStr,
    fs,
    io::{self, Seek as _, Write as _},
    path::PathBuf,
    process::{Command, Stdio},
};

use clap::{Args, ValueEnum};
use skep_archives::Archive;
use skep_compose::Build;
use skep_model::image::Reference;
use tempfile::NamedTempFile;

use crate::Error;

/// A program that builds and keeps images.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Builder {
    Docker,
    Podman,
    Buildah,
}

/// Chooses the builder.
#[derive(Debug, Args)]
pub(crate) struct BuilderFlag {
    /// The container tool that has the images of this machine [default: the first of these that works]
    #[arg(long, value_name = "PROGRAM", env = "SKEP_BUILDER")]
    builder: Option<Builder>,
}

impl BuilderFlag {
    pub(crate) fn find(&self) -> Result<Builder, Error> {
        let directories: Vec<PathBuf> =
            env::split_paths(&env::var_os("PATH").unwrap_or_default()).collect();
        let is_installed = |it: &Builder| {
            directories
                .iter()
                .any(|dir| dir.join(it.program()).is_file())
        };
        let installed = Vec::from_iter(
            Builder::value_variants()
                .iter()
                .copied()
                .filter(is_installed),
        );
        // A `docker` without a daemon builds nothing. If it is the only program, its own error helps most.
        let works = |builder: &&Builder| {
            installed.len() == 1
                || **builder != Builder::Docker
                || builder.ask(&["version"]).is_some()
        };
        let found = || installed.iter().find(works).copied();
        self.builder.or_else(found).ok_or_else(|| {
            Error::Image("this machine has no docker, podman or buildah; install one, or push an archive with `swarmctl image push FILE`".to_owned())
        })
    }
}

fn scratch(error: io::Error) -> Error {
    Error::Image(format!(
        "cannot use the directory that TMPDIR names: {error}"
    ))
}

/// Returns a flag for podman and buildah, whose caches are repositories without a tag.
fn without_cache_tag(flag: &str) -> String {
    let cache = flag
        .split_once('=')
        .filter(|(name, _)| ["--cache-from", "--cache-to"].contains(name));
    let repository =
        cache.and_then(|(name, value)| Some(format!("{name}={}", Reference::parse(value)?.name)));
    repository.unwrap_or_else(|| flag.to_owned())
}

/// The variable with the path of the registry settings of podman and buildah.
const REGISTRIES: &str = "CONTAINERS_REGISTRIES_CONF";

/// Returns the file with the registry settings that podman and buildah would read.
fn registry_settings() -> String {
    let own = env::home_dir().map(|home| home.join(".config/containers/registries.conf"));
    let paths = [
        env::var_os(REGISTRIES).map(PathBuf::from),
        own,
        Some("/etc/containers/registries.conf".into()),
    ];
    paths
        .into_iter()
        .flatten()
        .find_map(|path| fs::read_to_string(path).ok())
        .unwrap_or_default()
}

/// Returns settings with which `FROM ruby` means Docker Hub, as under Compose. `None` if they name other registries for that.
fn with_docker_hub(settings: &str) -> Option<String> {
    const KEY: &str = "unqualified-search-registries";
    let is_decided = settings
        .lines()
        .map(str::trim)
        .any(|line| line.starts_with(KEY) || line.starts_with("[registries."));
    (!is_decided).then(|| format!("{KEY} = [\"docker.io\"]\n{settings}"))
}

impl Builder {
    fn program(self) -> &'static str {
        match self {
            Self::Docker => "docker",
            Self::Podman => "podman",
            Self::Buildah => "buildah",
        }
    }

    /// Returns the output of a command that has succeeded.
    fn ask(self, arguments: &[&str]) -> Option<String> {
        let output = self.command(arguments).output().ok()?;
        output
            .status
            .success()
            .then(|| String::from_utf8_lossy(&output.stdout).into_owned())
    }

    fn command(self, arguments: &[impl AsRef<OsStr>]) -> Command {
        let mut command = Command::new(self.program());
        command.args(arguments).stdin(Stdio::null());
        command
    }

    /// Whether this is Docker itself. The program `docker` can also be podman.
    fn is_docker(self) -> bool {
        self == Self::Docker
            && !self
                .ask(&["--version"])
                .is_some_and(|version| version.to_lowercase().contains("podman"))
    }

    /// The messages of the program go to the standard error.
    fn run(self, command: &mut Command, what: &str) -> Result<(), Error> {
        let program = self.program();
        match command
            .status()
            .map_err(|error| Error::Image(format!("cannot start {program}: {error}")))?
        {
            status if status.success() => Ok(()),
            status => Err(Error::Image(format!(
                "{program} could not {what} ({status}); see its messages above"
            ))),
        }
    }

    /// Returns a directory whose files the program sees. A snap has a `/tmp` of its own, and no hidden files of the home.
    fn shared_dir(self) -> PathBuf {
        let paths = Vec::from_iter(env::split_paths(&env::var_os("PATH").unwrap_or_default()));
        let found = paths
            .into_iter()
            .find(|dir| dir.join(self.program()).is_file());
        let home = env::home_dir().filter(|_| found.is_some_and(|dir| dir.ends_with("snap/bin")));
        let own = home.map(|home| home.join("snap").join(self.program()).join("common"));
        own.filter(|dir| fs::create_dir_all(dir).is_ok())
            .unwrap_or_else(env::temp_dir)
    }

    /// Builds an image, and returns the ID that the builder has for it.
    pub(crate) fn build(self, build: &Build, platform: &str, quiet: bool) -> Result<String, Error> {
        for base in &build.bases {
            self.build(base, platform, quiet)?;
        }
        let is_docker = self.is_docker();
        let new_file = || NamedTempFile::new_in(self.shared_dir()).map_err(scratch);
        let (id, mut dockerfile) = (new_file()?, new_file()?);
        let mut arguments = vec![
            "build".to_owned(),
            format!("--tag={}", build.image),
            format!("--platform={platform}"),
            format!("--iidfile={}", id.path().display()),
        ];
        if !is_docker {
            // The format of OCI has no health checks. Without layers, each build would give a new image.
            arguments.extend(["--format=docker", "--layers"].map(str::to_owned));
        }
        if let Some(text) = &build.dockerfile {
            dockerfile.write_all(text.as_bytes()).map_err(scratch)?;
            arguments.push(format!("--file={}", dockerfile.path().display()));
        }
        arguments.extend(quiet.then(|| "--quiet".to_owned()));
        arguments.extend(
            build
                .flags
                .iter()
                .map(|flag| {
                    if is_docker {
                        flag.clone()
                    } else {
                        without_cache_tag(flag)
                    }
                })
                .chain(["--".to_owned(), build.context.clone()]),
        );
        let out = if quiet {
            Stdio::null()
        } else {
            io::stderr().into()
        };
        let (mut command, mut registries) = (self.command(&arguments), new_file()?);
        if let Some(settings) = (!is_docker)
            .then(registry_settings)
            .and_then(|settings| with_docker_hub(&settings))
        {
            registries.write_all(settings.as_bytes()).map_err(scratch)?;
            command.env(REGISTRIES, registries.path());
        }
        self.run(
            command.envs(&build.variables).stdout(out),
            &format!("build {}", build.image),
        )?;
        Ok(fs::read_to_string(id.path())
            .map_err(scratch)?
            .trim()
            .to_owned())
    }

    /// Returns the processor of an image, if the program tells it.
    pub(crate) fn architecture(self, image: &str) -> Option<String> {
        let arguments = match self {
            Self::Buildah => [
                "inspect",
                "--type=image",
                "--format={{.OCIv1.Architecture}}",
                image,
            ],
            Self::Docker | Self::Podman => {
                ["image", "inspect", "--format={{.Architecture}}", image]
            }
        };
        Some(self.ask(&arguments)?.trim().to_owned())
    }

    /// Exports an image. The archive has no name, so nothing is left if this program is killed.
    pub(crate) fn save(self, image: &str) -> Result<Archive, Error> {
        let mut file = tempfile::tempfile().map_err(scratch)?;
        let arguments: &[&str] = match self {
            Self::Docker => &["save", "--", image],
            Self::Podman => &["save", "--quiet", "--", image],
            Self::Buildah => &["push", "--quiet", "--", image, "docker-archive:/dev/stdout"],
        };
        self.run(
            self.command(arguments)
                .stdout(file.try_clone().map_err(scratch)?),
            &format!("export {image}"),
        )?;
        file.rewind().map_err(scratch)?;
        Archive::of(file).map_err(|error| Error::Image(format!("the archive of {image}: {error}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn docker_hub_is_added_only_if_no_registry_is_searched() {
        let debian = "# unqualified-search-registries = [\"example.com\"]\n[[registry]]\n";
        assert_eq!(
            with_docker_hub(debian),
            Some(format!(
                "unqualified-search-registries = [\"docker.io\"]\n{debian}"
            ))
        );
        assert_eq!(with_docker_hub(&debian[1..]), None);
        assert_eq!(with_docker_hub("[registries.search]\n"), None);
    }
}
