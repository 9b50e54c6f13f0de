//! The settings that Compose honours and `docker stack deploy` ignores.

use skep_model::{exec, labels, service};
use skep_proto::skep::ExecRequest;
use skep_proto::v1::{
    ContainerSpec, Platform, Privileges, RestartPolicy, ServiceSpec, TaskSpec,
    privileges::{
        AppArmorOpts, SeccompOpts, app_armor_opts::AppArmorMode, seccomp_opts::SeccompMode,
    },
    service_spec::Mode,
};

use super::{Converter, container_of, swarm, view::View};
use crate::{files, problem::Result};

/// The size of the largest seccomp profile, in bytes.
const MAX_PROFILE_BYTES: usize = 256 << 10;
/// The largest `count` of GPUs.
const MAX_GPUS: i64 = 64;

impl<'a> Converter<'a> {
    pub(super) fn add_extras(
        &mut self,
        name: &str,
        service: View<'a>,
        spec: &mut ServiceSpec,
    ) -> Result<()> {
        if let Some(tasks) = service.number("scale")? {
            if service
                .part("deploy")
                .number("replicas")?
                .is_some_and(|it: u64| it != tasks)
            {
                return Err(service
                    .part("scale")
                    .problem("`scale` differs from `deploy.replicas`; remove one"));
            }
            service::scale(spec, tasks).map_err(|why| service.part("scale").problem(why))?;
        }
        let is_awaited = self.awaited.contains(name);
        match &spec.mode {
            Some(Mode::Replicated(it)) if is_awaited => spec.mode = Some(swarm::job(it.replicas)),
            Some(Mode::Global(_)) if is_awaited => {
                spec.mode = Some(Mode::GlobalJob(Default::default()))
            }
            _ => {}
        }
        if is_awaited || ["no", "false"].contains(&service.peek("restart")) {
            spec.task_mut()
                .restart
                .get_or_insert_with(RestartPolicy::default);
        }
        self.add_names(name, service, spec)?;
        resources(service, spec.task_mut())?;
        if let Some(platform) = service.present("platform") {
            let mut parts = platform.as_str().split('/').map(str::to_owned);
            let (os, architecture) = (
                parts.next().unwrap_or_default(),
                parts.next().unwrap_or_default(),
            );
            spec.task_mut().placement.get_or_insert_default().platforms =
                vec![Platform { architecture, os }];
        }
        let container = container_of(spec);
        container.groups = service.texts("group_add");
        if let Some(limit) = service.number::<i64>("pids_limit")? {
            container.pids_limit = limit.max(0);
        }
        if service.present("dns_opt").is_some() {
            container.dns_config.get_or_insert_default().options = service.texts("dns_opt");
        }
        host_access(service, container)?;
        hooks(service, container)?;
        for option in service.items("security_opt") {
            self.secure(option, container.privileges.get_or_insert_default())?;
        }
        self.add_mounts(name, service, container)
    }

    /// Applies one item of `security_opt`.
    fn secure(&mut self, option: View<'_>, privileges: &mut Privileges) -> Result<()> {
        let text = option.as_str();
        match text.split_once(['=', ':']).unwrap_or((text, "true")) {
            ("no-new-privileges", value @ ("true" | "false")) => {
                privileges.no_new_privileges = value == "true"
            }
            ("apparmor", "unconfined") => {
                privileges.apparmor = Some(AppArmorOpts {
                    mode: AppArmorMode::Disabled.into(),
                })
            }
            ("apparmor", "docker-default") | ("seccomp", "builtin") => {}
            ("seccomp", "unconfined") => privileges
                .seccomp
                .get_or_insert_default()
                .set_mode(SeccompMode::Unconfined),
            ("seccomp", path) => {
                let path = files::join(&self.project.directory, path);
                privileges.seccomp = Some(SeccompOpts {
                    mode: SeccompMode::Custom.into(),
                    profile: self
                        .context
                        .read(&path, MAX_PROFILE_BYTES, option.place)?
                        .into(),
                });
            }
            ("label", label) => {
                let context = privileges.selinux_context.get_or_insert_default();
                match label.split_once(':').unwrap_or((label, "")) {
                    ("disable", "") => context.disable = true,
                    ("user", value) => context.user = value.to_owned(),
                    ("role", value) => context.role = value.to_owned(),
                    ("type", value) => context.r#type = value.to_owned(),
                    ("level", value) => context.level = value.to_owned(),
                    _ => {
                        return Err(option.problem(
                            "`label` must be disable, user:…, role:…, type:… or level:…",
                        ));
                    }
                }
            }
            _ => {
                let known = "no-new-privileges, seccomp=FILE, seccomp=unconfined, apparmor=unconfined and label=…";
                return Err(option.problem(format!(
                    "a service cannot have the option `{text}`; it can have {known}"
                )));
            }
        }
        Ok(())
    }
}

/// Applies the keys that are older than `deploy.resources`.
fn resources(service: View<'_>, task: &mut TaskSpec) -> Result<()> {
    let resources = task.resources.get_or_insert_default();
    let set = |key: &str, value: i64, field: &mut i64| {
        if *field != 0 && *field != value {
            return Err(service.part(key).problem(format!(
                "`{key}` differs from the value in `deploy.resources`; remove one"
            )));
        }
        *field = value;
        Ok(())
    };
    if service.present("cpus").is_some() {
        set(
            "cpus",
            swarm::nano_cpus(service),
            &mut resources.limits.get_or_insert_default().nano_cpus,
        )?;
    }
    for (key, amounts) in [
        ("mem_limit", &mut resources.limits),
        ("mem_reservation", &mut resources.reservations),
    ] {
        if let Some(bytes) = service.number(key)? {
            set(
                key,
                bytes,
                &mut amounts.get_or_insert_default().memory_bytes,
            )?;
        }
    }
    // Compose names the sum of memory and swap.
    let memory = resources.limits.as_ref().map_or(0, |it| it.memory_bytes);
    resources.swap_bytes = match service.number_or_zero::<i64>("memswap_limit")? {
        0 => None,
        -1 => Some(-1),
        sum if memory > 0 && sum >= memory => Some(sum - memory),
        _ => {
            return Err(service.part("memswap_limit").problem(
                "`memswap_limit` includes the memory limit; set a memory limit that is no larger than `memswap_limit`",
            ));
        }
    };
    resources.memory_swappiness = service.number("mem_swappiness")?;
    Ok(())
}

/// Sets the labels for `post_start` and `pre_stop`.
fn hooks(service: View<'_>, container: &mut ContainerSpec) -> Result<()> {
    let convert = |hook: View<'_>| {
        if hook.flag("privileged") && !service.flag("privileged") {
            let text = "a hook has the privileges of its container; remove `privileged`, and give the hook `user: root` or the service `cap_add`";
            return Err(hook.part("privileged").problem(text));
        }
        let request = ExecRequest {
            command: hook.texts("command"),
            env: swarm::environment(hook)
                .into_iter()
                .filter(|variable| variable.contains('='))
                .collect(),
            user: hook.text("user"),
            dir: hook.text("working_dir"),
            ..Default::default()
        };
        exec::check(&request)
            .map(|()| request)
            .map_err(|why| hook.problem(why))
    };
    for (key, label) in [
        ("post_start", labels::POST_START),
        ("pre_stop", labels::PRE_STOP),
    ] {
        let commands = service
            .items(key)
            .map(convert)
            .collect::<Result<Vec<_>>>()?;
        if !commands.is_empty() {
            container
                .labels
                .insert(label.name.to_owned(), labels::Hooks(commands).to_label());
        }
    }
    Ok(())
}

/// Sets the labels for privileges, devices and shared memory.
fn host_access(service: View<'_>, container: &mut ContainerSpec) -> Result<()> {
    let device = |it: View<'_>| match [it.text("source"), it.text("target"), it.text("permissions")]
    {
        [name, ..] if !name.starts_with('/') => name,
        parts => parts
            .into_iter()
            .filter(|it| !it.is_empty())
            .collect::<Vec<_>>()
            .join(":"),
    };
    let mut devices: Vec<_> = service.items("devices").map(device).collect();
    let reservations = service
        .part("deploy")
        .part("resources")
        .part("reservations");
    for request in service.items("gpus").chain(reservations.items("devices")) {
        let (ids, count) = (request.texts("device_ids"), request.number::<i64>("count")?);
        request.part("capabilities");
        let ids = match (request.part("driver").as_str(), count) {
            ("cdi", _) => {
                devices.extend(ids);
                continue;
            }
            ("" | "nvidia", None) => ids,
            ("" | "nvidia", Some(-1)) => vec!["all".to_owned()],
            ("" | "nvidia", Some(count @ 0..=MAX_GPUS)) => {
                (0..count).map(|it| it.to_string()).collect()
            }
            _ => {
                return Err(request.problem(
                    "this device request is not supported; list the devices under \
                     `devices`, as VENDOR/CLASS=NAME",
                ));
            }
        };
        devices.extend(ids.iter().map(|id| format!("nvidia.com/gpu={id}")));
    }
    let shm_size = service.number::<i64>("shm_size")?;
    for (name, value) in [
        (
            labels::PRIVILEGED.name,
            service.flag("privileged").then(|| "true".to_owned()),
        ),
        (
            labels::DEVICES.name,
            Some(devices.join(",")).filter(|it| !it.is_empty()),
        ),
        (
            labels::SHM_SIZE.name,
            shm_size.filter(|it| *it != 0).map(|it| it.to_string()),
        ),
    ] {
        container
            .labels
            .extend(value.map(|value| (name.to_owned(), value)));
    }
    Ok(())
}
