//! Converts the key `build` to the flags that docker, podman and buildah have in common.

use std::{
    collections::BTreeMap,
    io::ErrorKind,
    ops::Range,
    path::{Path, PathBuf},
};

use super::{Converter, view::View};
use crate::{files, problem::Result};

/// An image that must be built.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Build {
    /// The name that the specs have for it.
    pub image: String,
    /// Whether the file has chosen this name.
    pub is_named: bool,
    /// A directory or a URL.
    pub context: String,
    /// The flags of the builder, besides those for the name and the platform.
    pub flags: Vec<String>,
    /// The values of the variables that its secrets name. The builder does not read `.env`.
    pub variables: BTreeMap<String, String>,
    /// The text of the Dockerfile, if the Compose file has it.
    pub dockerfile: Option<String>,
    /// Such as `linux/arm64`. Without any, the deploy chooses.
    pub platforms: Vec<String>,
    /// Whether the service runs with this image from a registry, as after `docker stack deploy`.
    pub is_pulled: bool,
    /// The images of other services that its contexts name. They are built first.
    pub bases: Vec<Build>,
}

/// The number of builds that one image can need.
const MAX_BASES: usize = 32;

impl<'a> Converter<'a> {
    /// Returns the image of a service. Compose has the same default.
    pub(super) fn image(&self, name: &str, service: View<'_>) -> String {
        match service.text("image") {
            image if image.is_empty() => format!("{}-{name}", self.project.name).to_lowercase(),
            image => image,
        }
    }

    pub(super) fn add_build(&mut self, name: &str, service: View<'a>) -> Result<()> {
        let Some(build) = service.present("build") else {
            return Ok(());
        };
        let new = self.build(name, service, &mut (0..MAX_BASES))?;
        if let Some(path) = self.missing_dockerfile(&new) {
            let (path, image) = (self.context.name(&path), &new.image);
            self.context
                .warn(build.problem(format!("{image} is not built, because there is no {path}")));
            return Ok(());
        }
        match self.builds.iter().find(|it| it.image == new.image) {
            None => self.builds.push(new),
            Some(it)
                if (&it.context, &it.flags, &it.dockerfile)
                    == (&new.context, &new.flags, &new.dockerfile) => {}
            Some(_) => {
                return Err(build.problem(format!(
                    "another service builds {} differently; change one `image`",
                    new.image
                )));
            }
        }
        Ok(())
    }

    /// Returns the Dockerfile of a named image, if it does not exist. Compose then pulls that image.
    fn missing_dockerfile(&self, build: &Build) -> Option<PathBuf> {
        let path = Path::new(
            build
                .flags
                .iter()
                .find_map(|flag| flag.strip_prefix("--file="))?,
        );
        // BuildKit also takes `dockerfile`.
        let lowered = path.with_file_name(path.file_name()?.to_ascii_lowercase());
        let is_missing = |path: &Path| {
            self.context
                .files
                .entry(path, true)
                .is_err_and(|error| error.kind() == ErrorKind::NotFound)
        };
        (build.is_named && path.is_absolute() && is_missing(path) && is_missing(&lowered))
            .then(|| path.to_owned())
    }

    /// Returns the build of a service. Each base takes one number from `budget`, which also ends a cycle.
    fn build(&self, name: &str, service: View<'a>, budget: &mut Range<usize>) -> Result<Build> {
        let build = service.part("build");
        let (image, context) = (self.image(name, service), build.text("context"));
        if skep_model::cluster_image::name(&image).is_none() {
            return Err(build.problem(format!(
                "a built image cannot have the name {image:?}; set `image` to NAME:TAG"
            )));
        }
        let dockerfile = build
            .present("dockerfile_inline")
            .map(|it| it.as_str().to_owned());
        let mut flags = self.flags(build)?;
        if let Some(file) = build.present("dockerfile").filter(|_| dockerfile.is_none()) {
            // In a repository, the path is relative.
            let base = Some(Path::new(&context)).filter(|it| it.is_absolute());
            flags.push(format!(
                "--file={}",
                base.unwrap_or(Path::new("")).join(file.as_str()).display()
            ));
        }
        let mut bases = Vec::new();
        for (key, value) in build.part("additional_contexts").entries() {
            let Some(other) = value.as_str().strip_prefix("service:") else {
                continue;
            };
            let base = self
                .root
                .part("services")
                .present(other)
                .filter(|base| base.present("build").is_some());
            let base = base.ok_or_else(|| {
                value.problem(format!(
                    "there is no active service `{other}` with a `build`"
                ))
            })?;
            budget.next().ok_or_else(|| {
                value.problem("the builds of these services need each other, or too many others")
            })?;
            let base = self.build(other, base, budget)?;
            flags.push(format!(
                "--build-context={key}=docker-image://{}",
                base.image
            ));
            bases.push(base);
        }
        let platforms = build.texts("platforms");
        let platform = Some(service.peek("platform").to_owned()).filter(|it| !it.is_empty());
        let running = self
            .running(name)
            .map(|it| skep_model::image::without_digest(&it.image));
        let same = skep_model::image::Reference::parse(&image).map(|it| it.to_string());
        let secrets = build
            .items("secrets")
            .map(|secret| self.root.part("secrets").part(secret.peek("source")));
        let variables = secrets.filter_map(|secret| {
            self.project
                .variables
                .get_key_value(secret.peek("environment"))
        });
        Ok(Build {
            bases,
            variables: variables
                .map(|(name, value)| (name.clone(), value.clone()))
                .collect(),
            is_pulled: running
                .and_then(skep_model::image::Reference::parse)
                .map(|it| it.to_string())
                == same,
            platforms: platform.map_or(platforms, |only| vec![only]),
            is_named: !service.peek("image").is_empty(),
            image,
            context,
            flags,
            dockerfile,
        })
    }

    fn flags(&self, build: View<'_>) -> Result<Vec<String>> {
        let mut flags = Vec::new();
        for (key, flag) in [("target", "target"), ("network", "network")] {
            flags.extend(
                build
                    .present(key)
                    .map(|it| format!("--{flag}={}", it.as_str())),
            );
        }
        for (key, flag) in [("no_cache", "--no-cache"), ("pull", "--pull")] {
            flags.extend(build.flag(key).then(|| flag.to_owned()));
        }
        flags.extend(
            build
                .number::<u64>("shm_size")?
                .map(|it| format!("--shm-size={it}")),
        );
        for (key, flag) in [
            ("cache_from", "cache-from"),
            ("cache_to", "cache-to"),
            ("tags", "tag"),
        ] {
            flags.extend(
                build
                    .items(key)
                    .map(|it| format!("--{flag}={}", it.as_str())),
            );
        }
        flags.extend(
            build
                .items("extra_hosts")
                .map(|it| format!("--add-host={}", it.as_str().replacen('=', ":", 1))),
        );
        for (key, flag) in [
            ("args", "build-arg"),
            ("labels", "label"),
            ("additional_contexts", "build-context"),
        ] {
            // An argument without a value keeps the default of the Dockerfile.
            for (name, value) in build.part(key).entries().filter(|it| it.1.node.is_some()) {
                if flag != "build-context" || !value.as_str().starts_with("service:") {
                    flags.push(format!("--{flag}={name}={}", value.as_str()));
                }
            }
        }
        let listed = build
            .items("ssh")
            .map(|key| key.as_str().split_once('=').unwrap_or((key.as_str(), "")));
        for (id, path) in listed.chain(
            build
                .part("ssh")
                .entries()
                .map(|(id, path)| (id, path.as_str())),
        ) {
            flags.push(match path {
                "" => format!("--ssh={id}"),
                path => format!(
                    "--ssh={id}={}",
                    files::join(&self.project.directory, path).display()
                ),
            });
        }
        for secret in build.items("secrets") {
            let source = secret.text("source");
            let declared = self.root.part("secrets").part(&source);
            let origin = match (declared.present("file"), declared.present("environment")) {
                (Some(file), _) => format!("src={}", file.as_str()),
                (_, Some(variable)) => format!("env={}", variable.as_str()),
                _ => {
                    return Err(secret.problem("a build secret needs `file` or `environment`"));
                }
            };
            // Its name matters only in a cluster.
            declared.part("name");
            let id = secret.present("target").map_or(&*source, View::as_str);
            if id.contains(',') || origin.contains(',') {
                return Err(secret
                    .problem("the name and the path of a build secret cannot contain a comma"));
            }
            flags.push(format!("--secret=id={id},{origin}"));
        }
        Ok(flags)
    }
}
