//! The files that every container gets in `/etc`: its host name, the names of other hosts, and the name servers.

use std::{
    fs::{self, Permissions},
    io,
    net::Ipv4Addr,
    os::unix::fs::PermissionsExt as _,
    path::Path,
};

use skep_model::executor::HOST_GATEWAY;

use super::setup::{ContainerSetup, Network};
use crate::disk;

/// The largest accepted file of the host in bytes.
const MAX_FILE: u64 = 1 << 20;
/// The start of the hosts file of a container that does not use the network of the host.
const LOCAL: &str = "127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\nfe00::\tip6-localnet\n\
                     ff00::\tip6-mcastprefix\nff02::1\tip6-allnodes\nff02::2\tip6-allrouters\n";

/// The files with name servers, relative to `/etc`. If the host has a resolver of its own, the last two contain the
/// servers that this resolver asks. They belong to systemd-resolved and NetworkManager.
const RESOLVERS: [&str; 3] = [
    "resolv.conf",
    "../run/systemd/resolve/resolv.conf",
    "../run/NetworkManager/no-stub-resolv.conf",
];

/// Writes the files of a container. `host` is the directory with the files of the host, and `gateway` is the address
/// at which the container reaches the host.
pub(super) fn write(
    setup: &ContainerSetup,
    host: &Path,
    dir: &Path,
    gateway: Ipv4Addr,
) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    let read = |name: &str| -> io::Result<String> {
        let bytes = disk::read(&host.join(name), MAX_FILE)?;
        Ok(String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned())
    };
    let (hosts, resolv) = match setup.network {
        Network::Host => (read("hosts")?, read("resolv.conf")?),
        Network::Bridge => {
            let files = RESOLVERS.map(|name| read(name).map(|text| reachable(&text)));
            let files = files.into_iter().collect::<io::Result<Vec<_>>>()?;
            let found = files.iter().find(|text| has_server(text));
            (LOCAL.to_owned(), found.unwrap_or(&files[0]).clone())
        }
        Network::Overlay => (LOCAL.to_owned(), read("resolv.conf")?),
        Network::None | Network::Shared => (LOCAL.to_owned(), String::new()),
    };
    let mut resolv = with_dns(setup, resolv);
    if setup.network == Network::Overlay {
        resolv = with_resolver(&resolv);
    }
    let files = [
        ("hosts", with_hosts(setup, hosts, gateway)),
        ("resolv.conf", resolv),
        ("hostname", format!("{}\n", setup.hostname)),
    ];
    for (name, content) in files {
        let path = dir.join(name);
        fs::write(&path, content)?;
        // The container can have any user, and the directory above is private.
        fs::set_permissions(&path, Permissions::from_mode(0o644))?;
    }
    Ok(())
}

/// Gives a container the name server of the node if [`write`] has found no other one for it. Returns whether it did.
pub(super) fn fall_back_to_resolver(dir: &Path) -> io::Result<bool> {
    let path = dir.join("resolv.conf");
    let resolv = fs::read_to_string(&path)?;
    if !has_server(&resolv) {
        fs::write(
            path,
            format!("nameserver {}\n{resolv}", skep_network::resolver::ADDRESS),
        )?;
    }
    Ok(!has_server(&resolv))
}

/// Removes the name servers that a container on the bridge cannot reach: those on the loopback interface of the host,
/// and those with IPv6 addresses.
fn reachable(resolv: &str) -> String {
    let reachable = |line: &&str| {
        let mut words = line.split_whitespace();
        words.next() != Some("nameserver")
            || words
                .next()
                .and_then(|address| address.parse::<Ipv4Addr>().ok())
                .is_some_and(|address| !address.is_loopback())
    };
    let lines = resolv.lines().filter(reachable);
    lines.map(|line| format!("{line}\n")).collect()
}

/// Replaces the name servers with that of the node, which forwards to them.
fn with_resolver(resolv: &str) -> String {
    let kept = resolv.lines().filter(|line| {
        ["search", "domain", "options"]
            .iter()
            .any(|it| line.starts_with(it))
    });
    let kept: String = kept.map(|line| format!("{line}\n")).collect();
    // The name of a service must be tried before the search domains are.
    let ndots = if kept.contains("ndots:") {
        ""
    } else {
        "options ndots:0\n"
    };
    format!(
        "nameserver {}\n{kept}{ndots}",
        skep_network::resolver::ADDRESS
    )
}

fn has_server(resolv: &str) -> bool {
    let mut lines = resolv.lines();
    lines.any(|line| line.split_whitespace().next() == Some("nameserver"))
}

/// Returns the names of a container for its hosts file: its host name, and the first part of one with dots.
pub(super) fn names(setup: &ContainerSetup) -> String {
    match setup.hostname.split_once('.') {
        Some((short, _)) => format!("{} {short}", setup.hostname),
        None => setup.hostname.clone(),
    }
}

/// Whether the extra hosts need the address of the host.
pub(super) fn needs_gateway(setup: &ContainerSetup) -> bool {
    let mut lines = setup.spec().hosts.iter();
    lines.any(|line| line.split_whitespace().next() == Some(HOST_GATEWAY))
}

fn with_hosts(setup: &ContainerSetup, mut hosts: String, gateway: Ipv4Addr) -> String {
    if !hosts.is_empty() && !hosts.ends_with('\n') {
        hosts.push('\n');
    }
    // If the container has an address of its own, the monitor adds this entry.
    let own = (setup.network == Network::None).then(|| format!("127.0.1.1 {}", names(setup)));
    for line in own.iter().chain(&setup.spec().hosts) {
        hosts += &match &line.split_whitespace().collect::<Vec<_>>()[..] {
            [] | [_] => continue,
            [HOST_GATEWAY, names @ ..] => format!("{gateway}\t{}\n", names.join(" ")),
            [address, names @ ..] => format!("{address}\t{}\n", names.join(" ")),
        };
    }
    hosts
}

/// Overrides the host's resolver settings with the DNS settings of the service.
fn with_dns(setup: &ContainerSetup, host: String) -> String {
    let Some(dns) = &setup.spec().dns_config else {
        return host;
    };
    let settings = [
        ("nameserver", &dns.nameservers, "\nnameserver "),
        ("search", &dns.search, " "),
        ("options", &dns.options, " "),
    ];
    let mut lines: Vec<String> = host.lines().map(str::to_owned).collect();
    for (name, values, separator) in settings.iter().filter(|(_, values, _)| !values.is_empty()) {
        // `domain` is an older form of `search`.
        let is_replaced = |word: &str| word == *name || (word, *name) == ("domain", "search");
        lines.retain(|line| !line.split_whitespace().next().is_some_and(is_replaced));
        // A dot stands for an empty list.
        let words = values.iter().flat_map(|it| it.split_whitespace());
        let words: Vec<_> = words.filter(|it| *it != ".").collect();
        if !words.is_empty() {
            lines.push(format!("{name} {}", words.join(separator)));
        }
    }
    let mut text = lines.join("\n");
    text.push('\n');
    text
}

#[cfg(test)]
mod tests {
    use skep_proto::v1;

    use super::{super::setup::tests::task, *};

    #[test]
    fn settings_of_the_service_replace_those_of_the_host() {
        let host = tempfile::tempdir().unwrap();
        fs::write(host.path().join("hosts"), "10.0.0.1 db").unwrap();
        fs::write(
            host.path().join("resolv.conf"),
            "search a\nnameserver 1.1.1.1\n",
        )
        .unwrap();
        let own = tempfile::tempdir().unwrap();
        let files = |change: fn(&mut v1::ContainerSpec)| {
            let setup = ContainerSetup::new(&task(|_, spec| change(spec)), false).unwrap();
            write(&setup, host.path(), own.path(), Ipv4Addr::LOCALHOST).unwrap();
            let read = |name: &str| fs::read_to_string(own.path().join(name)).unwrap();
            (read("hosts"), read("resolv.conf"), read("hostname"))
        };
        let (hosts, dns, name) = files(|spec| spec.hostname = "own".to_owned());
        assert_eq!(hosts, "10.0.0.1 db\n");
        assert_eq!(dns, "search a\nnameserver 1.1.1.1\n");
        assert_eq!(name, "own\n");
        let (hosts, dns, _) = files(|spec| {
            spec.hosts = vec!["10.0.0.2 web".to_owned()];
            spec.dns_config = Some(v1::container_spec::DnsConfig {
                nameservers: vec!["8.8.8.8".to_owned(), "9.9.9.9".to_owned()],
                ..Default::default()
            });
        });
        assert!(hosts.ends_with("10.0.0.2\tweb\n"), "{hosts}");
        assert_eq!(dns, "search a\nnameserver 8.8.8.8\nnameserver 9.9.9.9\n");
    }

    #[test]
    fn a_container_on_the_bridge_has_name_servers_that_it_can_reach() {
        let root = tempfile::tempdir().unwrap();
        let (host, own) = (root.path().join("etc"), root.path().join("own"));
        let resolved = root.path().join("run/systemd/resolve");
        for dir in [&host, &resolved] {
            fs::create_dir_all(dir).unwrap();
        }
        let setup = ContainerSetup::new(&task(|_, _| ()), true).unwrap();
        let dns = |text: &str| {
            fs::write(host.join("resolv.conf"), text).unwrap();
            write(&setup, &host, &own, Ipv4Addr::LOCALHOST).unwrap();
            fs::read_to_string(own.join("resolv.conf")).unwrap()
        };
        dns("search a\nnameserver 127.0.0.1\nnameserver fe80::1%eth0\n");
        assert!(fall_back_to_resolver(&own).unwrap());
        let resolv = fs::read_to_string(own.join("resolv.conf")).unwrap();
        assert_eq!(resolv, "nameserver 127.0.0.11\nsearch a\n");
        let upstream = "nameserver 192.0.2.1\n";
        fs::write(resolved.join("resolv.conf"), upstream).unwrap();
        assert_eq!(dns("search a\nnameserver 127.0.0.53\n"), upstream);
        let both = "nameserver fe80::1\nnameserver 192.0.2.9\nsearch a\n";
        assert_eq!(dns(both), "nameserver 192.0.2.9\nsearch a\n");
        assert!(!fall_back_to_resolver(&own).unwrap());
        let hosts = fs::read_to_string(own.join("hosts")).unwrap();
        assert_eq!(hosts, LOCAL, "the monitor adds the host name");
    }
}
