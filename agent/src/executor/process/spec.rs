//! Derives the process to start from the spec of a task, or the reason why this executor cannot run it.

use std::{
    collections::BTreeMap,
    ffi::OsStr,
    path::{Path, PathBuf},
};

use rustix::process::Signal;
use skep_model::executor::{PROCESS_IMAGE, beyond_process};
use skep_proto::v1::{self, task_spec};

use super::{
    files::{self, File},
    host::Host,
};
use crate::executor::local::{
    Settings, grace, health_check::HealthCheck, limits::Limits, logs, resources, signal, user,
};

/// The `PATH` of a task if neither the task nor the daemon has one.
const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The process of a task: how to start and how to stop it.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct ProcessSpec {
    pub(super) program: String,
    pub(super) args: Vec<String>,
    /// The complete environment. It includes `PATH`, which is the only variable from the environment of the daemon.
    pub(super) env: BTreeMap<String, String>,
    pub(super) dir: PathBuf,
    pub(super) user: String,
    pub(super) settings: Settings,
    /// Secrets and configs.
    pub(super) files: Vec<File>,
    pub(super) groups: Vec<String>,
    pub(super) limits: Limits,
    pub(super) routing: logs::Routing,
}

impl ProcessSpec {
    /// Derives the process from a task.
    ///
    /// # Errors
    /// The settings of the task that are invalid or that this executor does not support.
    pub(super) fn new(task: &v1::Task) -> Result<Self, String> {
        let spec = match &task.spec().runtime {
            Some(task_spec::Runtime::Container(spec)) => spec,
            Some(task_spec::Runtime::Attachment(_)) => {
                return Err("the process executor has no networks to attach to".to_owned());
            }
            Some(task_spec::Runtime::Generic(generic)) => {
                return Err(format!(
                    "the process executor cannot run a task of kind {:?}",
                    generic.kind
                ));
            }
            None => return Err("the task has nothing to run".to_owned()),
        };
        if !spec.image.is_empty() && spec.image != PROCESS_IMAGE {
            return Err(format!(
                "image {:?} cannot be run by the process executor: it runs commands of the host; \
                 use image {PROCESS_IMAGE:?} or a node with the docker executor",
                spec.image
            ));
        }
        let mut unsupported = beyond_process(task, spec);
        unsupported.extend(skep_model::host_access::labels(spec).next());
        if !unsupported.is_empty() {
            return Err(format!(
                "the process executor cannot give a task: {}; use a node with the docker executor",
                unsupported.join(", ")
            ));
        }
        let mut words = spec.command.iter().chain(&spec.args).cloned();
        let program = words
            .next()
            .filter(|program| !program.is_empty())
            .ok_or("there is no command to run: set the command or the arguments of the service")?;
        let stop_signal = match spec.stop_signal.as_str() {
            "" => Signal::TERM,
            text => signal::parse(text)
                .ok_or_else(|| format!("stop signal {text:?} is not known on this host"))?,
        };
        let process = Self {
            program,
            args: words.collect(),
            env: environment(&task.assigned_generic_resources, &spec.env),
            // The default is not the working directory of the daemon, which depends on how it was started.
            dir: if spec.dir.is_empty() {
                "/".into()
            } else {
                spec.dir.clone().into()
            },
            user: spec.user.clone(),
            settings: Settings {
                stop_signal,
                grace: grace(spec),
                logs: logs::Options::of(task)?,
                health_check: HealthCheck::of(spec.healthcheck.as_ref())?,
                // No ports are reported, because they are always the same as in the service spec.
                ports: Vec::new(),
            },
            files: files::of(spec)?,
            groups: spec.groups.clone(),
            limits: Limits::of(task, spec)?,
            routing: logs::Routing::of(task, None)?,
        };
        if process.strings().any(|string| string.contains('\0')) {
            return Err("the command, environment or directory has a zero byte in it".to_owned());
        }
        Ok(process)
    }

    /// Checks that this host has the user, the directory, the command and the limits of the process.
    pub(super) fn check(&self, host: &Host) -> Result<(), String> {
        user::resolve(&self.user)?;
        user::groups(&self.groups)?;
        self.limits.check()?;
        if self.needs_launcher() && host.launcher.is_none() {
            return Err(
                "limits and additional groups are not supported: this binary has no launcher"
                    .to_owned(),
            );
        }
        if !self.dir.is_dir() {
            return Err(format!(
                "directory {:?} does not exist on this host",
                self.dir
            ));
        }
        let found = if self.program.contains('/') {
            is_program(&self.dir.join(&self.program))
        } else {
            let path = self.env.get("PATH").map_or("", String::as_str);
            std::env::split_paths(OsStr::new(path)).any(|dir| is_program(&dir.join(&self.program)))
        };
        if !found {
            return Err(format!(
                "command {:?} was not found on this host, or is not executable",
                self.program
            ));
        }
        Ok(())
    }

    /// Whether the process needs a launcher that waits until its limits and groups are set.
    pub(super) fn needs_launcher(&self) -> bool {
        !(self.groups.is_empty() && self.limits.is_empty())
    }

    fn strings(&self) -> impl Iterator<Item = &str> {
        let dir = self.dir.to_str();
        let env = self
            .env
            .iter()
            .flat_map(|(key, value)| [key.as_str(), value.as_str()]);
        let health_check = self.settings.health_check.iter();
        let health_check = health_check.flat_map(|check| &check.command);
        let words = self
            .args
            .iter()
            .chain(health_check)
            .map(String::as_str)
            .chain([self.program.as_str()]);
        words.chain(env).chain(dir)
    }
}

fn is_program(path: &Path) -> bool {
    path.is_file() && rustix::fs::access(path, rustix::fs::Access::EXEC_OK).is_ok()
}

/// Returns the environment: the `PATH` of the daemon, the assigned resources, and the variables of the task. Later ones
/// replace earlier ones. An entry without `=` removes a variable.
fn environment(resources: &[v1::GenericResource], env: &[String]) -> BTreeMap<String, String> {
    let path = std::env::var("PATH").unwrap_or_else(|_| DEFAULT_PATH.to_owned());
    let mut variables = resources::variables(resources);
    variables.insert("PATH".to_owned(), path);
    for entry in env {
        match entry.split_once('=') {
            Some(("", _)) => {}
            Some((key, value)) => {
                variables.insert(key.to_owned(), value.to_owned());
            }
            None => {
                variables.remove(entry);
            }
        }
    }
    variables
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use skep_proto::v1::port_config::PublishMode;

    use super::*;

    fn task(change: impl FnOnce(&mut v1::Task, &mut v1::ContainerSpec)) -> v1::Task {
        let mut spec = v1::ContainerSpec {
            command: vec!["sleep".to_owned()],
            ..Default::default()
        };
        let mut task = v1::Task::default();
        change(&mut task, &mut spec);
        task.spec_mut().runtime = Some(task_spec::Runtime::Container(spec));
        task
    }

    fn refused(change: impl FnOnce(&mut v1::Task, &mut v1::ContainerSpec)) -> String {
        ProcessSpec::new(&task(change)).unwrap_err()
    }

    #[test]
    fn command_and_args_are_one_line() {
        let process = ProcessSpec::new(&task(|_, spec| {
            spec.image = "process".to_owned();
            spec.args = vec!["5".to_owned()];
        }))
        .unwrap();
        assert_eq!(
            (process.program.as_str(), process.args.as_slice()),
            ("sleep", &["5".to_owned()][..])
        );
        assert_eq!(
            (process.settings.stop_signal, process.settings.grace),
            (Signal::TERM, Duration::from_secs(10))
        );
        assert_eq!(process.dir, PathBuf::from("/"));

        let process = ProcessSpec::new(&task(|_, spec| {
            spec.command.clear();
            spec.args = vec!["true".to_owned()];
            spec.stop_signal = "QUIT".to_owned();
            spec.stop_grace_period = Some(skep_proto::Duration {
                seconds: 1,
                nanos: 500_000_000,
            });
        }))
        .unwrap();
        assert_eq!((process.program.as_str(), process.args.len()), ("true", 0));
        assert_eq!(
            (process.settings.stop_signal, process.settings.grace),
            (Signal::QUIT, Duration::from_millis(1500))
        );
    }

    #[test]
    fn the_environment_is_the_tasks_and_path() {
        let environment = |env: &[String]| environment(&[], env);
        let env = environment(&["A=1".into(), "A=2=3".into(), "=x".into(), "GONE".into()]);
        assert_eq!(env.keys().collect::<Vec<_>>(), ["A", "PATH"]);
        assert_eq!(env["A"], "2=3");
        assert!(!environment(&["PATH".into()]).contains_key("PATH"));
        assert_eq!(environment(&["PATH=/x".into()])["PATH"], "/x");
    }

    #[test]
    fn an_unsupported_setting_is_refused_by_name() {
        assert!(refused(|_, spec| spec.image = "nginx".into()).starts_with("image \"nginx\""));
        assert!(refused(|_, spec| spec.command.clear()).contains("no command"));
        assert!(refused(|_, spec| spec.stop_signal = "NOPE".into()).contains("\"NOPE\""));
        assert!(refused(|_, spec| spec.args = vec!["a\0b".into()]).contains("zero byte"));
        let volume = v1::VolumeAttachment::default();
        assert!(refused(|task, _| task.volumes.push(volume)).contains("cluster volumes"));
        let attachment = |driver: &str| v1::NetworkAttachment {
            network: Some(v1::Network {
                driver_state: Some(v1::Driver {
                    name: driver.to_owned(),
                    ..Default::default()
                }),
                ..Default::default()
            }),
            ..Default::default()
        };
        let attached = |driver| task(|task, _| task.networks.push(attachment(driver)));
        assert!(ProcessSpec::new(&attached("host")).is_ok());
        let text = ProcessSpec::new(&attached("overlay")).unwrap_err();
        assert!(text.contains("networks (but host)"), "{text}");
        let text = refused(|_, spec| {
            spec.mounts.push(v1::Mount::default());
            spec.hostname = "h".into();
            spec.read_only = true;
        });
        for part in ["mounts", "a read-only root", "a hostname"] {
            assert!(text.contains(part), "{part} in {text}");
        }
        let empty = ProcessSpec::new(&v1::Task::default());
        assert!(empty.is_err(), "nothing to run");
    }

    #[test]
    fn reservations_and_host_ports_are_fine() {
        let port = |mode, published| v1::PortConfig {
            target_port: 80,
            published_port: published,
            publish_mode: mode as i32,
            ..Default::default()
        };
        let with = |port| {
            task(|task, _| {
                let half = v1::Resources {
                    nano_cpus: 5,
                    memory_bytes: 5,
                    ..Default::default()
                };
                task.spec_mut().resources = Some(v1::ResourceRequirements {
                    reservations: Some(half),
                    ..Default::default()
                });
                task.endpoint = Some(v1::Endpoint {
                    ports: vec![port],
                    ..Default::default()
                });
            })
        };
        assert!(ProcessSpec::new(&with(port(PublishMode::Host, 80))).is_ok());
        assert!(ProcessSpec::new(&with(port(PublishMode::Host, 8080))).is_err());
        assert!(ProcessSpec::new(&with(port(PublishMode::Ingress, 80))).is_err());
    }

    #[test]
    fn the_host_is_checked_before_the_start() {
        let check = |change: fn(&mut v1::ContainerSpec)| {
            let process = ProcessSpec::new(&task(|_, spec| change(spec))).unwrap();
            process.check(&Host::default())
        };
        check(|_| ()).unwrap();
        check(|spec| spec.command = vec!["/bin/sh".into()]).unwrap();
        assert!(check(|spec| spec.command = vec!["no-such-command".into()]).is_err());
        assert!(check(|spec| spec.command = vec!["/no/such".into()]).is_err());
        assert!(check(|spec| spec.dir = "/no/such".into()).is_err());
        assert!(check(|spec| spec.user = "no-such-user".into()).is_err());
        assert!(check(|spec| spec.oom_score_adj = 5).is_err(), "no launcher");
    }
}
