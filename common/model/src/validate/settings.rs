//! Validation of container settings that an engine or the kernel would refuse each time a task starts.
//!
//! Only settings that are wrong on every node are refused here. A user, a device or a kernel parameter
//! can exist on one node and not on another, so only the node can check it.

use std::net::IpAddr;

use skep_proto::v1::{
    ContainerSpec, Privileges, container_spec::Ulimit, privileges::seccomp_opts::SeccompMode,
};

use super::{Error, is_absolute};
use crate::{executor, signal};

/// The capabilities of Linux, without `CAP_` (capabilities(7)).
const CAPABILITIES: [&str; 41] = [
    "AUDIT_CONTROL",
    "AUDIT_READ",
    "AUDIT_WRITE",
    "BLOCK_SUSPEND",
    "BPF",
    "CHECKPOINT_RESTORE",
    "CHOWN",
    "DAC_OVERRIDE",
    "DAC_READ_SEARCH",
    "FOWNER",
    "FSETID",
    "IPC_LOCK",
    "IPC_OWNER",
    "KILL",
    "LEASE",
    "LINUX_IMMUTABLE",
    "MAC_ADMIN",
    "MAC_OVERRIDE",
    "MKNOD",
    "NET_ADMIN",
    "NET_BIND_SERVICE",
    "NET_BROADCAST",
    "NET_RAW",
    "PERFMON",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYSLOG",
    "SYS_ADMIN",
    "SYS_BOOT",
    "SYS_CHROOT",
    "SYS_MODULE",
    "SYS_NICE",
    "SYS_PACCT",
    "SYS_PTRACE",
    "SYS_RAWIO",
    "SYS_RESOURCE",
    "SYS_TIME",
    "SYS_TTY_CONFIG",
    "WAKE_ALARM",
];

pub fn check(spec: &ContainerSpec) -> Result<(), Error> {
    wrong(spec).map_or(Ok(()), |why| {
        Err(Error::invalid(format!("ContainerSpec: {why}")))
    })
}

fn wrong(spec: &ContainerSpec) -> Option<String> {
    let words = [&spec.command, &spec.args, &spec.env].into_iter().flatten();
    if words
        .chain([&spec.dir, &spec.user, &spec.hostname])
        .any(|text| text.contains('\0'))
    {
        return Some("command, args, env, dir, user and hostname cannot have a zero byte".into());
    }
    if let Some(variable) = spec
        .env
        .iter()
        .find(|it| it.is_empty() || it.starts_with('='))
    {
        return Some(format!("env {variable:?} has no name; use NAME=VALUE"));
    }
    if !spec.dir.is_empty() && !is_absolute(&spec.dir) {
        return Some(format!("dir {:?} must be an absolute path", spec.dir));
    }
    if !spec.stop_signal.is_empty() && signal::number(&spec.stop_signal).is_none() {
        return Some(format!(
            "stop_signal {:?} is not known; use a name such as SIGTERM, or a number from 1 to 64",
            spec.stop_signal
        ));
    }
    let has_address = |line: &&String| {
        let mut words = line.split_whitespace();
        let address = words.next().unwrap_or_default();
        words.next().is_none()
            || address == executor::HOST_GATEWAY
            || address.parse::<IpAddr>().is_ok()
    };
    if let Some(line) = spec.hosts.iter().find(|line| !has_address(line)) {
        return Some(format!(
            "hosts {line:?} does not begin with an IP address; use \"ADDRESS NAME\""
        ));
    }
    let capabilities = spec.capability_add.iter().chain(&spec.capability_drop);
    if let Some(capability) = capabilities.into_iter().find(|it| !is_capability(it)) {
        return Some(format!(
            "capability {capability:?} is not known; use a name such as CAP_NET_ADMIN, or ALL"
        ));
    }
    if !(-1000..=1000).contains(&spec.oom_score_adj) {
        return Some(format!(
            "oom_score_adj {} is not between -1000 and 1000",
            spec.oom_score_adj
        ));
    }
    let ulimits = spec.ulimits.iter();
    let ulimits = ulimits.filter_map(wrong_ulimit);
    ulimits
        .chain(spec.privileges.as_ref().and_then(wrong_profile))
        .next()
}

fn is_capability(text: &str) -> bool {
    let upper = text.to_ascii_uppercase();
    let name = upper.strip_prefix("CAP_").unwrap_or(&upper);
    upper == "ALL" || CAPABILITIES.contains(&name)
}

fn wrong_ulimit(ulimit: &Ulimit) -> Option<String> {
    let (name, soft, hard) = (&ulimit.name, ulimit.soft, ulimit.hard);
    if !executor::ULIMITS.contains(&name.to_ascii_lowercase().as_str()) {
        let known = executor::ULIMITS.join(", ");
        return Some(format!("ulimit {name:?} is not known; use one of {known}"));
    }
    // -1 means no limit, which is the largest number to the kernel.
    (soft as u64 > hard as u64)
        .then(|| format!("ulimit {name}: the soft limit {soft} is above the hard limit {hard}"))
}

fn wrong_profile(privileges: &Privileges) -> Option<String> {
    let seccomp = privileges.seccomp.as_ref()?;
    let is_json = || serde_json::from_slice::<serde_json::Map<_, _>>(&seccomp.profile).is_ok();
    (seccomp.mode() == SeccompMode::Custom && !is_json()).then(|| {
        "the seccomp profile in Privileges must be a JSON object if the mode is custom".to_owned()
    })
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::privileges::SeccompOpts;

    use super::*;
    use crate::validate::text;

    fn of(change: impl FnOnce(&mut ContainerSpec)) -> String {
        let mut spec = ContainerSpec::default();
        change(&mut spec);
        text(check(&spec))
    }

    fn ulimit(name: &str, soft: i64, hard: i64) -> Ulimit {
        Ulimit {
            name: name.into(),
            soft,
            hard,
        }
    }

    fn seccomp(profile: &'static [u8]) -> Option<Privileges> {
        Some(Privileges {
            seccomp: Some(SeccompOpts {
                mode: SeccompMode::Custom.into(),
                profile: profile.into(),
            }),
            ..Default::default()
        })
    }

    #[test]
    fn what_an_engine_takes_is_accepted() {
        assert_eq!(of(|_| {}), "");
        let text = of(|spec| {
            spec.env = vec!["A=".into(), "GONE".into(), "B=c=d".into()];
            spec.dir = "/srv".into();
            spec.hosts = vec![
                "10.0.0.1 a b".into(),
                "::1 six".into(),
                "host-gateway host".into(),
                "ignored".into(),
            ];
            spec.capability_add = vec!["CAP_NET_ADMIN".into(), "sys_time".into()];
            spec.capability_drop = vec!["ALL".into()];
            spec.oom_score_adj = -1000;
            spec.ulimits = vec![ulimit("nofile", 1, 2), ulimit("CORE", 5, -1)];
            spec.privileges = seccomp(b"{}");
        });
        assert_eq!(text, "");
        for signal in ["SIGTERM", "term", "9", "SIGRTMIN+3", "RTMAX", "SIGXFSZ"] {
            assert_eq!(of(|spec| spec.stop_signal = signal.into()), "", "{signal}");
        }
    }

    #[test]
    fn what_every_node_refuses_is_refused_by_name() {
        type Change = fn(&mut ContainerSpec);
        let cases: [(Change, &str); 15] = [
            (|spec| spec.args = vec!["a\0b".into()], "zero byte"),
            (|spec| spec.env = vec!["=x".into()], "env \"=x\""),
            (|spec| spec.env = vec![String::new()], "env \"\""),
            (|spec| spec.dir = "srv".into(), "dir \"srv\""),
            (|spec| spec.stop_signal = "SIGTREM".into(), "stop_signal"),
            (|spec| spec.stop_signal = "0".into(), "stop_signal"),
            (|spec| spec.hosts = vec!["web 10.0.0.1".into()], "hosts"),
            (
                |spec| spec.capability_add = vec!["NET_ADMN".into()],
                "capability \"NET_ADMN\"",
            ),
            (
                |spec| spec.capability_drop = vec!["CAP_ALL_OF_IT".into()],
                "capability",
            ),
            (|spec| spec.oom_score_adj = 1001, "oom_score_adj 1001"),
            (
                |spec| spec.ulimits = vec![ulimit("files", 1, 1)],
                "ulimit \"files\"",
            ),
            (
                |spec| spec.ulimits = vec![ulimit("nofile", 2, 1)],
                "above the hard",
            ),
            (
                |spec| spec.ulimits = vec![ulimit("nofile", -1, 1)],
                "above the hard",
            ),
            (|spec| spec.privileges = seccomp(b""), "seccomp profile"),
            (|spec| spec.privileges = seccomp(b"[]"), "seccomp profile"),
        ];
        for (change, part) in cases {
            let text = of(change);
            assert!(text.contains(part), "{part}: {text}");
        }
    }
}
