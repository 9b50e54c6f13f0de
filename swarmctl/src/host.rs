//! The address of a manager: a local control socket, a remote control socket over ssh, a TCP port with TLS, or the
//! addresses in the key of a user.

mod certificates;
mod contexts;
mod failover;
mod flags;
pub(crate) mod key;

use std::{ffi::OsString, path::PathBuf, str::FromStr, time::Duration};

use skep_client::Client;

use crate::Error;
pub(crate) use certificates::CertificateFiles;
pub(crate) use contexts::{Context, Contexts, DEFAULT_CONTEXT, check_name};

pub(crate) use failover::{Failover, Readiness};
pub(crate) use flags::ManagerFlags;
pub(crate) use key::{KEY_VARIABLE, KeySource};

/// The error text for an invalid manager URL.
const EXPECTED: &str =
    "expected ssh://[USER@]HOST[:PORT][/SOCKET], tcp://HOST:PORT, unix:///SOCKET or key:///FILE";

/// The end of an ssh URL whose user needs sudo.
const SUDO: &str = "?sudo";

/// Overrides the parts of the user's configuration of ssh that are meant for logins by hand. They would replace the remote
/// command, write into its output, or make a second connection fail. scp overrides them too.
pub(crate) const SSH_OPTIONS: [&str; 3] = [
    "-oRemoteCommand=none",
    "-oPermitLocalCommand=no",
    "-oClearAllForwardings=yes",
];

/// The address of a manager.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Host {
    /// The first of these sockets that answers.
    Sockets(Vec<PathBuf>),
    /// A control socket of another machine.
    Ssh(Ssh),
    /// `HOST:PORT` of another machine, where a manager demands certificates.
    Tcp(String),
    /// Any manager that the key of a user names.
    Key(KeySource),
}

/// A machine that is reached over ssh.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Ssh {
    /// The URL as the user wrote it.
    url: String,
    /// `HOST` or `USER@HOST`.
    destination: String,
    port: Option<u16>,
    /// The control socket there, if it is not the default one.
    socket: Option<String>,
    /// Whether swarmctl runs there with sudo.
    uses_sudo: bool,
}

/// The address of a manager and the certificates for connecting to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Manager {
    pub host: Host,
    /// The certificates for [`Host::Tcp`].
    pub files: CertificateFiles,
    /// The servers that stand in for `host`.
    pub failover: Option<Failover>,
}

impl FromStr for Host {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once("://") {
            Some(("unix", path)) if path.starts_with('/') => Ok(Self::Sockets(vec![path.into()])),
            Some(("key", path)) if path.starts_with('/') => {
                Ok(Self::Key(KeySource::File(path.into())))
            }
            Some(("tcp", addr)) => {
                let addr = addr.trim_end_matches('/');
                let (host, port) = addr.rsplit_once(':').ok_or(EXPECTED)?;
                port.parse::<u16>().map_err(|_| EXPECTED)?;
                let is_open = host.contains(':') && !host.ends_with(']');
                match host.is_empty() || host.contains('/') || is_open {
                    true => Err(EXPECTED.to_owned()),
                    false => Ok(Self::Tcp(addr.to_owned())),
                }
            }
            Some(("ssh", rest)) => Ssh::new(text, rest).map(Self::Ssh),
            _ => Err(EXPECTED.to_owned()),
        }
    }
}

impl From<Host> for Manager {
    fn from(host: Host) -> Self {
        Self {
            host,
            files: CertificateFiles::default(),
            failover: None,
        }
    }
}

impl Manager {
    /// Connects to the manager.
    pub(crate) async fn connect(&self) -> Result<Client, Error> {
        self.connect_preferring(Readiness::WithLeader).await
    }

    /// Connects to the manager. Among the servers of a context, it prefers one in the state `wanted`.
    pub(crate) async fn connect_preferring(&self, wanted: Readiness) -> Result<Client, Error> {
        if let Some(failover) = &self.failover {
            return Ok(Box::pin(failover.connect(wanted)).await?);
        }
        Ok(match &self.host {
            Host::Sockets(sockets) => Client::connect_any(sockets).await,
            Host::Ssh(ssh) => {
                let mut command = ssh.command(ssh_program());
                command.splice(1..1, SSH_OPTIONS.map(OsString::from));
                Client::connect_through(&ssh.url, command).await
            }
            Host::Tcp(addr) => Client::connect_tls(addr, &self.files.read()?).await,
            Host::Key(key) => Ok(key.connect().await?.0),
        }?)
    }
}

/// Returns the program that runs commands on other machines.
pub(crate) fn ssh_program() -> OsString {
    std::env::var_os("SWARM_SSH").unwrap_or_else(|| "ssh".into())
}

impl Ssh {
    /// Reads `[USER@]HOST[:PORT]`, with or without `ssh://`.
    pub(crate) fn server(text: &str) -> Result<Self, String> {
        let rest = text.strip_prefix("ssh://").unwrap_or(text);
        let name = rest.strip_suffix(SUDO).unwrap_or(rest);
        // The configuration of ssh can put names into shell commands, such as that of a proxy.
        let is_plain = name.len() <= 300
            && name
                .chars()
                .all(|it| it.is_ascii_alphanumeric() || "._-+@:[]".contains(it));
        let ssh = Self::new(&format!("ssh://{name}"), name).ok();
        // Without brackets, the end of an IPv6 address would be taken for a port.
        ssh.filter(|it| is_plain && (name.contains(']') || !it.destination.contains(':')))
            .ok_or_else(|| {
                "expected [USER@]HOST[:PORT], with an IPv6 address in brackets".to_owned()
            })
    }

    pub(crate) fn url(&self) -> &str {
        &self.url
    }

    /// Returns `[USER@]HOST[:PORT]` of a server.
    pub(crate) fn name(&self) -> &str {
        self.url.trim_start_matches("ssh://").trim_end_matches(SUDO)
    }

    pub(crate) fn hostname(&self) -> &str {
        self.destination.rsplit('@').next().unwrap_or_default()
    }

    pub(crate) fn port(&self) -> Option<u16> {
        self.port
    }

    /// Whether both name the same host and port, with any user.
    pub(crate) fn is_same_server(&self, other: &Self) -> bool {
        (self.hostname(), self.port) == (other.hostname(), other.port)
    }

    /// Returns the same server, with or without sudo.
    pub(crate) fn with_sudo(&self, uses_sudo: bool) -> Self {
        Self {
            url: format!("ssh://{}{}", self.name(), if uses_sudo { SUDO } else { "" }),
            uses_sudo,
            ..self.clone()
        }
    }

    /// Reads the part of `url` after `ssh://`.
    fn new(url: &str, rest: &str) -> Result<Self, String> {
        let (rest, uses_sudo) = rest
            .strip_suffix(SUDO)
            .map_or((rest, false), |it| (it, true));
        let (authority, socket) = match rest.find('/') {
            Some(at) if at + 1 < rest.len() => (&rest[..at], Some(rest[at..].to_owned())),
            Some(at) => (&rest[..at], None),
            None => (rest, None),
        };
        let (destination, port) = match authority.rsplit_once(':') {
            Some((host, port)) if !port.ends_with(']') => {
                (host, Some(port.parse().map_err(|_| EXPECTED)?))
            }
            _ => (authority, None),
        };
        // ssh would treat a name that starts with a dash as an option.
        let host = destination.rsplit('@').next().unwrap_or_default();
        if host.is_empty() || destination.starts_with('-') || host.starts_with('-') {
            return Err(EXPECTED.to_owned());
        }
        Ok(Self {
            url: url.to_owned(),
            destination: destination.replace(['[', ']'], ""),
            port,
            socket,
            uses_sudo,
        })
    }

    /// Returns the arguments of ssh that come before the remote command.
    pub(crate) fn arguments(&self) -> Vec<OsString> {
        let mut command = vec!["-T".into()];
        if let Some(port) = self.port {
            command.extend(["-p".into(), port.to_string().into()]);
        }
        command.push("--".into());
        command.push(self.destination.clone().into());
        command
    }

    /// Returns the command that connects to the control socket of the other machine.
    fn command(&self, program: OsString) -> Vec<OsString> {
        [vec![program], self.dial_arguments()].concat()
    }

    /// Returns the arguments of that command.
    fn dial_arguments(&self) -> Vec<OsString> {
        let mut command = self.arguments();
        // The remote machine runs this command in a shell. The PATH of sudo can lack /usr/local/bin.
        let mut remote = match self.uses_sudo {
            true => r#"sh -c 'exec sudo -n "$(command -v swarmctl)" "$@"' -"#.to_owned(),
            false => "swarmctl".to_owned(),
        };
        if let Some(socket) = &self.socket {
            let quoted = socket.replace('\'', r"'\''");
            remote.push_str(&format!(" --socket '{quoted}'"));
        }
        command.push(format!("{remote} dial-stdio").into());
        command
    }
}

/// The time limit for a login, in which the user may have to type, and for a step that waits for nothing.
pub(crate) const QUICK: Duration = Duration::from_secs(120);

impl Context {
    /// Returns the manager of the context `name`.
    pub(crate) fn manager(&self, name: &str) -> Result<Manager, Error> {
        let host = self.host.parse::<Host>();
        Ok(Manager {
            host: host.map_err(|error| Error::Contexts(format!("{name}: {error}")))?,
            files: self.files.clone(),
            failover: Failover::of(name, self),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(url: &str) -> String {
        let Ok(Host::Ssh(ssh)) = url.parse() else {
            panic!("{url}")
        };
        let words = ssh.command("ssh".into()).into_iter();
        let words: Vec<_> = words.map(|word| word.into_string().unwrap()).collect();
        words.join(" ")
    }

    #[test]
    fn the_name_of_a_server_cannot_become_an_option_or_a_command() {
        let arguments = |text| Ssh::server(text).map(|it| it.arguments().join(" ".as_ref()));
        assert_eq!(arguments("me@[::1]:22").unwrap(), "-T -p 22 -- me@::1");
        assert_eq!(arguments("ssh://me@a?sudo").unwrap(), "-T -- me@a");
        for wrong in [
            "",
            "-F",
            "a@-b",
            "a b",
            "$(a)",
            "a;b",
            "`a`@b",
            "a/b",
            "2001:db8::1",
            "tcp://a:1",
        ] {
            assert!(arguments(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_url_can_ask_for_sudo() {
        let url = Ssh::server("me@a:22").unwrap().with_sudo(true).url;
        assert_eq!(url, "ssh://me@a:22?sudo");
        let command = command(&url);
        assert!(
            command.starts_with("ssh -T -p 22 -- me@a sh -c 'exec sudo -n "),
            "{command}"
        );
    }

    #[test]
    fn a_url_names_a_machine_and_a_socket() {
        for (url, expected) in [
            ("ssh://host", "ssh -T -- host swarmctl dial-stdio"),
            (
                "ssh://me@host:22/",
                "ssh -T -p 22 -- me@host swarmctl dial-stdio",
            ),
            (
                "ssh://[fe80::1]:22/run/it's",
                r"ssh -T -p 22 -- fe80::1 swarmctl --socket '/run/it'\''s' dial-stdio",
            ),
        ] {
            assert_eq!(command(url), expected);
        }
        let socket = Host::Sockets(vec!["/a.sock".into()]);
        assert_eq!("unix:///a.sock".parse(), Ok(socket));
        for addr in ["host:1", "192.0.2.1:4243", "[::1]:4243"] {
            let parsed = format!("tcp://{addr}/").parse();
            assert_eq!(parsed, Ok(Host::Tcp(addr.to_owned())));
        }
        for wrong in [
            "host",
            "unix://",
            "tcp://host",
            "tcp://:1",
            "tcp://::1:1",
            "tcp://host/a:1",
            "ssh://",
            "ssh://-oProxyCommand=x",
            "ssh://a@-b",
            "ssh://h:x",
        ] {
            assert!(wrong.parse::<Host>().is_err(), "{wrong}");
        }
    }
}
