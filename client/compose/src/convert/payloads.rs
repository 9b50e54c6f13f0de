//! Secrets and configs.

use std::{io::ErrorKind, path::Path};

use skep_model::{
    labels::{DOMAIN_PASSWORD, scoped::Password},
    routes::passwords,
    template::GOLANG,
    validate,
};
use skep_proto::v1::{
    ConfigReference, ConfigSpec, Driver, FileTarget, SecretReference, SecretSpec, ServiceSpec,
    config_reference, secret_reference,
};

use super::{Converter, view::View};
use crate::problem::Result;

/// The managers refuse more than this, in bytes. They have a lower limit for secrets.
pub(super) const MAX_BYTES: usize = 1_024_000;

/// The two kinds of objects that tasks get as files. It is displayed as its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PayloadKind {
    /// A secret.
    Secret,
    /// A config.
    Config,
}

impl std::fmt::Display for PayloadKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Secret => "secret",
            Self::Config => "config",
        })
    }
}

/// A secret or a config with its content.
#[derive(Clone, Debug, PartialEq)]
pub struct Payload {
    /// Which of the two it is.
    pub kind: PayloadKind,
    /// The name is that of the first version. A config has no driver.
    pub spec: SecretSpec,
}

impl Payload {
    /// Returns the spec in the form of a config.
    pub fn config(&self) -> ConfigSpec {
        let SecretSpec {
            annotations,
            data,
            templating,
            ..
        } = self.spec.clone();
        ConfigSpec {
            annotations,
            data,
            templating,
        }
    }

    /// Checks the payload, and makes it one that the managers accept if it is empty.
    pub(super) fn accept(mut self) -> std::result::Result<Self, validate::Error> {
        if self.spec.data.is_empty() && self.spec.driver.is_none() {
            // The data cannot be empty, but the result of a template can.
            self.spec.data = r#"{{""}}"#.into();
            self.spec.templating = Some(driver(GOLANG));
        }
        match self.kind {
            PayloadKind::Secret => validate::payload::secret(&self.spec)?,
            PayloadKind::Config => validate::payload::config(&self.config())?,
        }
        Ok(self)
    }
}

fn driver(name: &str) -> Driver {
    Driver {
        name: name.to_owned(),
        ..Default::default()
    }
}

/// The ID, the name and the file of a reference.
pub(super) type Reference = (String, String, FileTarget);

pub(super) fn secret((secret_id, secret_name, file): Reference) -> SecretReference {
    let target = Some(secret_reference::Target::File(file));
    SecretReference {
        secret_id,
        secret_name,
        target,
    }
}

pub(super) fn config((config_id, config_name, file): Reference) -> ConfigReference {
    let target = Some(config_reference::Target::File(file));
    ConfigReference {
        config_id,
        config_name,
        target,
    }
}

impl<'a> Converter<'a> {
    pub(super) fn secrets(&mut self, service: View<'a>) -> Result<Vec<SecretReference>> {
        service
            .items("secrets")
            .map(|it| self.reference("secrets", it).map(secret))
            .collect()
    }

    pub(super) fn configs(&mut self, service: View<'a>) -> Result<Vec<ConfigReference>> {
        service
            .items("configs")
            .map(|it| self.reference("configs", it).map(config))
            .collect()
    }

    /// Adds the secrets that the label [`DOMAIN_PASSWORD`] names, and gives the label their full names.
    pub(super) fn add_passwords(
        &mut self,
        service: View<'a>,
        spec: &mut ServiceSpec,
    ) -> Result<()> {
        let labels = &mut spec.annotations_mut().labels;
        // The check of the spec reports a label that cannot be read.
        let is_valid = DOMAIN_PASSWORD.get(labels).is_some();
        let Some(text) = labels.get_mut(DOMAIN_PASSWORD.name).filter(|_| is_valid) else {
            return Ok(());
        };
        let secrets = self.root.part("secrets");
        for key in Password::names(text) {
            let declared = secrets.present(key).ok_or_else(|| {
                service.problem(format!(
                    "the label {DOMAIN_PASSWORD} does not name a secret of this file; declare one under `secrets`, with the content USER:PASSWORD"
                ))
            })?;
            if declared.flag("external") {
                continue;
            }
            let position =
                self.position("secrets", key, |this| this.declared("secrets", declared))?;
            if !self.missing.contains_key(&position) {
                passwords::users(&self.payloads[position].spec.data).map_err(|why| {
                    declared.problem(format!("the secret {key} cannot be a password: {why}"))
                })?;
            }
        }
        *text = Password::rename(text, |key| Some(secrets.part(key).text("name")));
        Ok(())
    }

    fn reference(&mut self, kind: &'static str, entry: View<'a>) -> Result<Reference> {
        let key = entry.part("source").as_str();
        let or = |key, default| entry.present(key).map_or(default, View::as_str).to_owned();
        let file = FileTarget {
            name: or("target", key),
            uid: or("uid", "0"),
            gid: or("gid", "0"),
            mode: entry.number("mode")?.unwrap_or(0o444),
        };
        let declared = self.root.part(kind).part(key);
        let id = match declared.flag("external") {
            true => String::new(),
            false => self
                .position(kind, key, |this| this.declared(kind, declared))?
                .to_string(),
        };
        Ok((id, declared.text("name"), file))
    }

    /// Returns the position of a payload. `create` runs only for its first reference.
    pub(super) fn position(
        &mut self,
        kind: &'static str,
        key: &str,
        create: impl FnOnce(&mut Self) -> Result<Payload>,
    ) -> Result<usize> {
        if let Some(position) = self.positions.get(&(kind, key.to_owned())) {
            return Ok(*position);
        }
        let payload = create(self)?;
        self.positions
            .insert((kind, key.to_owned()), self.payloads.len());
        self.payloads.push(payload);
        Ok(self.payloads.len() - 1)
    }

    fn declared(&mut self, kind: &str, declared: View<'a>) -> Result<Payload> {
        let name = declared.text("name");
        let sources = ["file", "environment", "content", "driver"];
        let mut given = sources
            .into_iter()
            .filter_map(|key| Some((key, declared.present(key)?)));
        let mut spec = SecretSpec {
            annotations: self.annotations(name.clone(), declared),
            templating: declared
                .present("template_driver")
                .map(|it| driver(it.as_str())),
            ..Default::default()
        };
        match (given.next(), given.next()) {
            (Some(("file", file)), None)
                if kind == "secrets" && !self.context.exists(Path::new(file.as_str())) =>
            {
                let problem = self.context.unreadable(
                    Path::new(file.as_str()),
                    &ErrorKind::NotFound.into(),
                    file.place,
                );
                self.missing.insert(self.payloads.len(), problem);
            }
            (Some(("file", file)), None) => {
                spec.data = self
                    .context
                    .read(Path::new(file.as_str()), MAX_BYTES, file.place)?
                    .into()
            }
            (Some(("environment", variable)), None) => {
                let unset = || {
                    variable.problem(format!(
                        "the variable {} is not set; set it in the shell or in .env",
                        variable.as_str()
                    ))
                };
                spec.data = self
                    .project
                    .variables
                    .get(variable.as_str())
                    .ok_or_else(unset)?
                    .clone()
                    .into();
            }
            (Some(("content", text)), None) => spec.data = text.as_str().to_owned().into(),
            (Some((_, plugin)), None) => {
                spec.driver = Some(Driver {
                    options: declared.pairs("driver_opts"),
                    ..driver(plugin.as_str())
                })
            }
            _ => return Err(declared.problem(format!(
                "{name} needs exactly one source, such as `file`, `environment` or `external: true`"
            ))),
        }
        let payload = Payload {
            kind: match kind {
                "secrets" => PayloadKind::Secret,
                _ => PayloadKind::Config,
            },
            spec,
        };
        payload
            .accept()
            .map_err(|error| declared.problem(format!("{name}: {error}")))
    }
}
