//! The capabilities of containers.

use oci_spec::runtime::{Capabilities, Capability};
use skep_proto::v1;

/// The capabilities of a container whose service does not change them. They are the defaults of Docker.
const DEFAULT: [Capability; 14] = [
    Capability::AuditWrite,
    Capability::Chown,
    Capability::DacOverride,
    Capability::Fowner,
    Capability::Fsetid,
    Capability::Kill,
    Capability::Mknod,
    Capability::NetBindService,
    Capability::NetRaw,
    Capability::Setfcap,
    Capability::Setgid,
    Capability::Setpcap,
    Capability::Setuid,
    Capability::SysChroot,
];

/// The name that stands for all capabilities.
const ALL: &str = "ALL";

/// Checks the names in a container spec.
pub(super) fn check(spec: &v1::ContainerSpec) -> Result<(), String> {
    let names = spec.capability_add.iter().chain(&spec.capability_drop);
    for name in names.filter(|name| normal(name) != ALL) {
        parse(name)?;
    }
    Ok(())
}

/// Returns the capabilities of a container. `all` are those that this daemon can give.
pub(super) fn of(spec: &v1::ContainerSpec, all: &Capabilities) -> Result<Capabilities, String> {
    let has_all = |names: &[String]| names.iter().any(|name| normal(name) == ALL);
    let named = |names: &[String]| -> Result<Capabilities, String> {
        let names = names.iter().filter(|name| normal(name) != ALL);
        names.map(|name| parse(name)).collect()
    };
    let (added, dropped) = (named(&spec.capability_add)?, named(&spec.capability_drop)?);
    let is_all = has_all(&spec.capability_add);
    let mut capabilities: Capabilities = if is_all {
        all.clone()
    } else if has_all(&spec.capability_drop) {
        Capabilities::new()
    } else {
        DEFAULT.into()
    };
    capabilities.retain(|capability| !dropped.contains(capability));
    if !is_all {
        capabilities.extend(&added);
    }
    // A service that names a default gets what a service without any names gets.
    if let Some(missing) = added
        .iter()
        .find(|it| !all.contains(it) && !DEFAULT.contains(it))
    {
        return Err(format!("capability {missing} cannot be given by this node"));
    }
    capabilities.retain(|capability| all.contains(capability));
    Ok(capabilities)
}

/// Normalizes a capability name to the form `NET_ADMIN`.
fn normal(name: &str) -> String {
    let upper = name.trim().to_ascii_uppercase();
    upper.strip_prefix("CAP_").unwrap_or(&upper).to_owned()
}

fn parse(name: &str) -> Result<Capability, String> {
    let capability = normal(name).parse();
    capability.map_err(|_| format!("capability {name:?} does not exist"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capabilities_are_added_and_dropped() {
        let mut all: Capabilities = DEFAULT.into();
        all.extend([Capability::NetAdmin, Capability::SysAdmin]);
        let of = |add: &[&str], drop: &[&str]| {
            let words = |words: &[&str]| words.iter().map(|it| (*it).to_owned()).collect();
            let spec = v1::ContainerSpec {
                capability_add: words(add),
                capability_drop: words(drop),
                ..Default::default()
            };
            check(&spec)?;
            super::of(&spec, &all)
        };
        assert_eq!(of(&[], &[]).unwrap(), DEFAULT.into());
        assert_eq!(of(&["ALL"], &["CAP_NET_ADMIN"]).unwrap().len(), 15);
        let one: Capabilities = [Capability::NetAdmin].into();
        assert_eq!(of(&["cap_net_admin"], &["all"]).unwrap(), one);
        assert_eq!(of(&["NET_ADMIN"], &["MKNOD"]).unwrap().len(), 14);
        assert!(of(&["SYS_BOOT"], &[]).unwrap_err().contains("SYS_BOOT"));
        assert!(of(&["FLY"], &[]).unwrap_err().contains("\"FLY\""));
    }
}
