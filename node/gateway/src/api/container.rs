use super::{Map, Mount};
use crate::json::{Base64, object};

object! {
    /// A container of a service.
    ContainerSpec {
        omit "Image" image: String,
        omit "Labels" labels: Map,
        omit "Command" command: Vec<String>,
        omit "Args" args: Vec<String>,
        omit "Hostname" hostname: String,
        omit "Env" env: Vec<String>,
        omit "Dir" dir: String,
        omit "User" user: String,
        omit "Groups" groups: Vec<String>,
        omit "Privileges" privileges: Option<Privileges>,
        omit "Init" init: Option<bool>,
        omit "StopSignal" stop_signal: String,
        omit "TTY" tty: bool,
        omit "OpenStdin" open_stdin: bool,
        omit "ReadOnly" read_only: bool,
        omit "Mounts" mounts: Vec<Mount>,
        omit "StopGracePeriod" stop_grace_period: Option<i64>,
        omit "Healthcheck" healthcheck: Option<HealthConfig>,
        omit "Hosts" hosts: Vec<String>,
        omit "DNSConfig" dns_config: Option<DnsConfig>,
        omit "Secrets" secrets: Vec<SecretReference>,
        omit "Configs" configs: Vec<ConfigReference>,
        omit "Isolation" isolation: String,
        omit "Sysctls" sysctls: Map,
        omit "CapabilityAdd" capability_add: Vec<String>,
        omit "CapabilityDrop" capability_drop: Vec<String>,
        omit "Ulimits" ulimits: Vec<Ulimit>,
        omit "OomScoreAdj" oom_score_adj: i64,
    }

    /// Security settings.
    Privileges {
        always "CredentialSpec" credential_spec: Option<CredentialSpec>,
        always "SELinuxContext" selinux_context: Option<SelinuxContext>,
        omit "Seccomp" seccomp: Option<SeccompOpts>,
        omit "AppArmor" app_armor: Option<AppArmorOpts>,
        always "NoNewPrivileges" no_new_privileges: bool,
    }

    /// A managed service account of Windows. One of the fields is given.
    CredentialSpec {
        always "Config" config: String,
        always "File" file: String,
        always "Registry" registry: String,
    }

    /// SELinux labels.
    SelinuxContext {
        always "Disable" disable: bool,
        always "User" user: String,
        always "Role" role: String,
        always "Type" r#type: String,
        always "Level" level: String,
    }

    /// A filter on system calls. The profile is JSON.
    SeccompOpts {
        omit "Mode" mode: String,
        omit "Profile" profile: Base64,
    }

    /// AppArmor confinement.
    AppArmorOpts {
        omit "Mode" mode: String,
    }

    /// The health check of a container.
    HealthConfig {
        omit "Test" test: Vec<String>,
        omit "Interval" interval: i64,
        omit "Timeout" timeout: i64,
        omit "StartPeriod" start_period: i64,
        omit "StartInterval" start_interval: i64,
        omit "Retries" retries: i64,
    }

    /// Settings of the DNS resolver.
    DnsConfig {
        omit "Nameservers" nameservers: Vec<String>,
        omit "Search" search: Vec<String>,
        omit "Options" options: Vec<String>,
    }

    /// A secret that a container uses.
    SecretReference {
        always "File" file: Option<FileTarget>,
        always "SecretID" secret_id: String,
        always "SecretName" secret_name: String,
    }

    /// A config that a container uses.
    ConfigReference {
        omit "File" file: Option<FileTarget>,
        omit "Runtime" runtime: Option<RuntimeTarget>,
        always "ConfigID" config_id: String,
        always "ConfigName" config_name: String,
    }

    /// The file in the container that holds a secret or config.
    FileTarget {
        always "Name" name: String,
        always "UID" uid: String,
        always "GID" gid: String,
        always "Mode" mode: u32,
    }

    /// Marks a config that the runtime uses. Such a config is not mounted.
    RuntimeTarget {}

    /// A resource limit of the processes.
    Ulimit {
        always "Name" name: String,
        always "Hard" hard: i64,
        always "Soft" soft: i64,
    }
}
