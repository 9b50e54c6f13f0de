//! Container specs.

use skep_model::executor::PROCESS_IMAGE;
use skep_proto::v1::{
    self, Privileges, config_reference,
    container_spec::{self, DnsConfig, Isolation},
    privileges::{
        AppArmorOpts, CredentialSpec, SeLinuxContext, SeccompOpts, app_armor_opts::AppArmorMode,
        credential_spec::Source, seccomp_opts::SeccompMode,
    },
    secret_reference,
};

use super::{Invalid, mount, values, words};
use crate::{api, json::Base64};

/// Converts a container spec to JSON. Omits the PID limit, because the Docker API puts it in the task's resources.
pub(super) fn to_json(spec: &v1::ContainerSpec) -> api::ContainerSpec {
    api::ContainerSpec {
        image: spec.image.clone(),
        labels: spec.labels.clone(),
        command: spec.command.clone(),
        args: spec.args.clone(),
        hostname: spec.hostname.clone(),
        env: spec.env.clone(),
        dir: spec.dir.clone(),
        user: spec.user.clone(),
        groups: spec.groups.clone(),
        privileges: spec.privileges.as_ref().map(privileges),
        init: spec.init,
        stop_signal: spec.stop_signal.clone(),
        tty: spec.tty,
        open_stdin: spec.open_stdin,
        read_only: spec.read_only,
        mounts: spec.mounts.iter().map(mount::to_json).collect(),
        stop_grace_period: spec.stop_grace_period.as_ref().map(values::nanos),
        healthcheck: spec.healthcheck.as_ref().map(health),
        hosts: spec.hosts.clone(),
        dns_config: spec.dns_config.as_ref().map(|dns| api::DnsConfig {
            nameservers: dns.nameservers.clone(),
            search: dns.search.clone(),
            options: dns.options.clone(),
        }),
        secrets: spec.secrets.iter().map(secret).collect(),
        configs: spec.configs.iter().map(config).collect(),
        isolation: words::word::<Isolation>(spec.isolation),
        sysctls: spec.sysctls.clone(),
        capability_add: spec.capability_add.clone(),
        capability_drop: spec.capability_drop.clone(),
        ulimits: spec.ulimits.iter().map(ulimit).collect(),
        oom_score_adj: spec.oom_score_adj,
    }
}

pub(super) fn from_json(spec: api::ContainerSpec) -> Result<v1::ContainerSpec, Invalid> {
    let mounts = spec.mounts.into_iter().map(mount::from_json);
    let configs = spec.configs.into_iter().map(config_from_json);
    let ulimits = spec
        .ulimits
        .into_iter()
        .map(|limit| container_spec::Ulimit {
            name: limit.name,
            soft: limit.soft,
            hard: limit.hard,
        });
    Ok(v1::ContainerSpec {
        image: image(spec.image),
        labels: spec.labels,
        command: spec.command,
        args: spec.args,
        env: spec.env,
        dir: spec.dir,
        user: spec.user,
        mounts: mounts.collect::<Result<_, _>>()?,
        stop_grace_period: spec.stop_grace_period.map(values::duration),
        // The registry credentials arrive in an HTTP header.
        pull_options: None,
        groups: spec.groups,
        secrets: spec.secrets.into_iter().map(secret_from_json).collect(),
        tty: spec.tty,
        hostname: spec.hostname,
        dns_config: spec.dns_config.map(|dns| DnsConfig {
            nameservers: dns.nameservers,
            search: dns.search,
            options: dns.options,
        }),
        healthcheck: spec.healthcheck.map(health_from_json).transpose()?,
        hosts: spec.hosts,
        open_stdin: spec.open_stdin,
        read_only: spec.read_only,
        stop_signal: spec.stop_signal,
        configs: configs.collect::<Result<_, _>>()?,
        privileges: spec.privileges.map(privileges_from_json).transpose()?,
        init: spec.init,
        isolation: words::number::<Isolation>("Isolation", &spec.isolation)?,
        // The Docker API puts this limit in the task's resources.
        pids_limit: 0,
        sysctls: spec.sysctls,
        capability_add: spec.capability_add,
        capability_drop: spec.capability_drop,
        ulimits: ulimits.collect(),
        oom_score_adj: spec.oom_score_adj,
    })
}

/// Converts `process:latest` back to `process`, the image name for host commands. The Docker CLI adds `:latest` to
/// every image without a tag.
fn image(image: String) -> String {
    match image.strip_suffix(":latest") {
        Some(PROCESS_IMAGE) => PROCESS_IMAGE.to_owned(),
        _ => image,
    }
}

fn ulimit(limit: &container_spec::Ulimit) -> api::Ulimit {
    api::Ulimit {
        name: limit.name.clone(),
        hard: limit.hard,
        soft: limit.soft,
    }
}

pub(crate) fn health(health: &v1::HealthConfig) -> api::HealthConfig {
    let nanos = |duration: &Option<_>| duration.as_ref().map(values::nanos).unwrap_or_default();
    api::HealthConfig {
        test: health.test.clone(),
        interval: nanos(&health.interval),
        timeout: nanos(&health.timeout),
        start_period: nanos(&health.start_period),
        start_interval: nanos(&health.start_interval),
        retries: health.retries.into(),
    }
}

fn health_from_json(health: api::HealthConfig) -> Result<v1::HealthConfig, Invalid> {
    let retries = health.retries.try_into();
    let retries = retries.map_err(|_| {
        let number = health.retries;
        Invalid::new(format!(
            "ContainerSpec: invalid Retries in HealthConfig: {number}"
        ))
    })?;
    Ok(v1::HealthConfig {
        test: health.test,
        interval: values::set_duration(health.interval),
        timeout: values::set_duration(health.timeout),
        retries,
        start_period: values::set_duration(health.start_period),
        start_interval: values::set_duration(health.start_interval),
    })
}

fn file(file: &v1::FileTarget) -> api::FileTarget {
    api::FileTarget {
        name: file.name.clone(),
        uid: file.uid.clone(),
        gid: file.gid.clone(),
        mode: file.mode,
    }
}

fn file_from_json(file: api::FileTarget) -> v1::FileTarget {
    v1::FileTarget {
        name: file.name,
        uid: file.uid,
        gid: file.gid,
        mode: file.mode,
    }
}

fn secret(secret: &v1::SecretReference) -> api::SecretReference {
    let target = secret.target.as_ref();
    api::SecretReference {
        file: target.map(|secret_reference::Target::File(target)| file(target)),
        secret_id: secret.secret_id.clone(),
        secret_name: secret.secret_name.clone(),
    }
}

fn secret_from_json(secret: api::SecretReference) -> v1::SecretReference {
    let target = secret.file.map(file_from_json);
    v1::SecretReference {
        secret_id: secret.secret_id,
        secret_name: secret.secret_name,
        target: target.map(secret_reference::Target::File),
    }
}

fn config(config: &v1::ConfigReference) -> api::ConfigReference {
    use config_reference::Target;
    let (file, runtime) = match &config.target {
        None => (None, None),
        Some(Target::File(target)) => (Some(file(target)), None),
        Some(Target::Runtime(_)) => (None, Some(api::RuntimeTarget {})),
    };
    api::ConfigReference {
        file,
        runtime,
        config_id: config.config_id.clone(),
        config_name: config.config_name.clone(),
    }
}

fn config_from_json(config: api::ConfigReference) -> Result<v1::ConfigReference, Invalid> {
    use config_reference::Target;
    let invalid = |why| Err(Invalid::new(format!("invalid Config: {why}")));
    let target = match (config.file, config.runtime) {
        (Some(file), None) => Target::File(file_from_json(file)),
        (None, Some(_)) => Target::Runtime(v1::RuntimeTarget {}),
        (None, None) => return invalid("either File or Runtime should be set"),
        (Some(_), Some(_)) => return invalid("cannot specify both File and Runtime"),
    };
    Ok(v1::ConfigReference {
        config_id: config.config_id,
        config_name: config.config_name,
        target: Some(target),
    })
}

fn privileges(privileges: &Privileges) -> api::Privileges {
    let credentials = privileges.credential_spec.as_ref();
    let selinux = privileges.selinux_context.as_ref();
    api::Privileges {
        credential_spec: credentials.map(|spec| {
            let mut converted = api::CredentialSpec::default();
            match spec.source.clone() {
                None => (),
                Some(Source::Config(id)) => converted.config = id,
                Some(Source::File(name)) => converted.file = name,
                Some(Source::Registry(name)) => converted.registry = name,
            }
            converted
        }),
        selinux_context: selinux.map(|context| api::SelinuxContext {
            disable: context.disable,
            user: context.user.clone(),
            role: context.role.clone(),
            r#type: context.r#type.clone(),
            level: context.level.clone(),
        }),
        seccomp: privileges.seccomp.as_ref().map(|options| api::SeccompOpts {
            mode: words::word::<SeccompMode>(options.mode),
            profile: Base64(options.profile.clone()),
        }),
        app_armor: privileges
            .apparmor
            .as_ref()
            .map(|options| api::AppArmorOpts {
                mode: words::word::<AppArmorMode>(options.mode),
            }),
        no_new_privileges: privileges.no_new_privileges,
    }
}

fn privileges_from_json(privileges: api::Privileges) -> Result<Privileges, Invalid> {
    let credentials = privileges.credential_spec;
    let seccomp = privileges.seccomp.map(|options| {
        let mode = words::number::<SeccompMode>("SeccompMode", &options.mode)?;
        let profile = options.profile.0;
        Ok(SeccompOpts { mode, profile })
    });
    let apparmor = privileges.app_armor.map(|options| {
        let mode = words::number::<AppArmorMode>("AppArmorMode", &options.mode)?;
        Ok(AppArmorOpts { mode })
    });
    Ok(Privileges {
        credential_spec: credentials.map_or(Ok(None), credentials_from_json)?,
        selinux_context: privileges.selinux_context.map(|context| SeLinuxContext {
            disable: context.disable,
            user: context.user,
            role: context.role,
            r#type: context.r#type,
            level: context.level,
        }),
        seccomp: seccomp.transpose()?,
        apparmor: apparmor.transpose()?,
        no_new_privileges: privileges.no_new_privileges,
    })
}

fn credentials_from_json(spec: api::CredentialSpec) -> Result<Option<CredentialSpec>, Invalid> {
    let sources = [
        (
            r#""config""#,
            Source::Config(spec.config.clone()),
            spec.config,
        ),
        (r#""file""#, Source::File(spec.file.clone()), spec.file),
        (
            r#""registry""#,
            Source::Registry(spec.registry.clone()),
            spec.registry,
        ),
    ];
    let mut given = sources.into_iter().filter(|(.., text)| !text.is_empty());
    let Some((first, source, _)) = given.next() else {
        return Ok(None);
    };
    let others: Vec<_> = given.map(|(name, ..)| name).collect();
    let names = match *others {
        [] => {
            return Ok(Some(CredentialSpec {
                source: Some(source),
            }));
        }
        [second] => format!("{first} and {second}"),
        [second, third, ..] => format!("{first}, {second}, and {third}"),
    };
    Err(Invalid::new(format!(
        "invalid CredentialSpec: cannot specify both {names} credential specs"
    )))
}
