//! Runs the user's docker, podman or buildah.

use std::{
    env, fs,
    io::{self, Seek as _, Write as _},
    path::PathBuf,
    process::{Command, Stdio},
};

use clap::{Args, ValueEnum};
use skep_archives::Archive;
use skep_compose::Build;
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
    /// The program with the images of this machine [default: the first of these that is installed]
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
        let found = || Builder::value_variants().iter().copied().find(is_installed);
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

impl Builder {
    fn program(self) -> &'static str {
        match self {
            Self::Docker => "docker",
            Self::Podman => "podman",
            Self::Buildah => "buildah",
        }
    }

    /// The messages of the program go to the standard error.
    fn run(self, arguments: &[String], out: impl Into<Stdio>, what: &str) -> Result<(), Error> {
        let program = self.program();
        let status = Command::new(program)
            .args(arguments)
            .stdin(Stdio::null())
            .stdout(out)
            .status();
        match status.map_err(|error| Error::Image(format!("cannot start {program}: {error}")))? {
            status if status.success() => Ok(()),
            status => Err(Error::Image(format!(
                "{program} could not {what} ({status}); see its messages above"
            ))),
        }
    }

    /// Builds an image, and returns the ID that the builder has for it.
    pub(crate) fn build(self, build: &Build, platform: &str, quiet: bool) -> Result<String, Error> {
        let (id, mut dockerfile) = (
            NamedTempFile::new().map_err(scratch)?,
            NamedTempFile::new().map_err(scratch)?,
        );
        let mut arguments = vec![
            "build".to_owned(),
            format!("--tag={}", build.image),
            format!("--platform={platform}"),
            format!("--iidfile={}", id.path().display()),
        ];
        if self != Self::Docker {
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
                .cloned()
                .chain(["--".to_owned(), build.context.clone()]),
        );
        let out = if quiet {
            Stdio::null()
        } else {
            io::stderr().into()
        };
        self.run(&arguments, out, &format!("build {}", build.image))?;
        Ok(fs::read_to_string(id.path())
            .map_err(scratch)?
            .trim()
            .to_owned())
    }

    /// Exports an image. The archive has no name, so nothing is left if this program is killed.
    pub(crate) fn save(self, image: &str) -> Result<Archive, Error> {
        let mut file = tempfile::tempfile().map_err(scratch)?;
        let arguments: &[&str] = match self {
            Self::Docker => &["save", "--", image],
            Self::Podman => &["save", "--quiet", "--", image],
            Self::Buildah => &["push", "--quiet", "--", image, "docker-archive:/dev/stdout"],
        };
        let arguments: Vec<_> = arguments.iter().map(|it| (*it).to_owned()).collect();
        self.run(
            &arguments,
            file.try_clone().map_err(scratch)?,
            &format!("export {image}"),
        )?;
        file.rewind().map_err(scratch)?;
        Archive::of(file).map_err(|error| Error::Image(format!("the archive of {image}: {error}")))
    }
}
