//! The options of the volume driver `local`. They are the arguments of mount(8).

use std::{
    collections::BTreeMap,
    ffi::CString,
    io,
    net::{IpAddr, ToSocketAddrs as _},
    path::Path,
};

use rustix::{
    io::Errno,
    mount::{MountFlags, mount},
};
use serde::{Deserialize, Serialize};

/// The words of the option `o` that are flags of the mount, with the words that undo them. The file system gets the rest.
const FLAGS: [(&str, &str, MountFlags); 10] = [
    ("ro", "rw", MountFlags::RDONLY),
    ("nosuid", "suid", MountFlags::NOSUID),
    ("nodev", "dev", MountFlags::NODEV),
    ("noexec", "exec", MountFlags::NOEXEC),
    ("sync", "async", MountFlags::SYNCHRONOUS),
    ("dirsync", "defaults", MountFlags::DIRSYNC),
    ("noatime", "atime", MountFlags::NOATIME),
    ("nodiratime", "diratime", MountFlags::NODIRATIME),
    ("relatime", "norelatime", MountFlags::RELATIME),
    ("strictatime", "nostrictatime", MountFlags::STRICTATIME),
];

/// The file system that a volume mounts.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(in super::super) struct Options {
    r#type: String,
    device: String,
    /// This can contain a password, so errors must not show it.
    o: String,
}

impl Options {
    /// Reads the options of the driver. Returns `None` if there are none.
    pub(in super::super) fn of(options: &BTreeMap<String, String>) -> Result<Option<Self>, String> {
        let mut names = options.keys();
        if let Some(name) = names.find(|it| !["type", "device", "o"].contains(&it.as_str())) {
            return Err(format!(
                "volume option {name:?} is not supported; use type, device and o"
            ));
        }
        match (options.get("type"), options.get("device")) {
            _ if options.is_empty() => Ok(None),
            (Some(kind), Some(device)) if !device.is_empty() => Ok(Some(Self {
                r#type: kind.clone(),
                device: device.clone(),
                o: options.get("o").cloned().unwrap_or_default(),
            })),
            _ => Err("a volume with options needs both type and device".to_owned()),
        }
    }

    fn words(&self) -> impl Iterator<Item = &str> {
        self.o.split(',').filter(|it| !it.is_empty())
    }

    /// Returns the directory and the flags for the runtime, if the volume is a directory of the host.
    pub(super) fn bind(&self) -> Option<(&Path, Vec<String>)> {
        let kind = self.words().find(|it| matches!(*it, "bind" | "rbind"))?;
        let flags = self
            .words()
            .filter(|word| FLAGS.iter().any(|(name, ..)| name == word));
        let words = [kind].into_iter().chain(flags).map(str::to_owned);
        Some((Path::new(&self.device), words.collect()))
    }

    /// Returns the device, the flags and the data for the kernel. `resolve` returns the address of a server, because
    /// the kernel knows no names.
    fn arguments(
        &self,
        resolve: impl Fn(&str) -> io::Result<IpAddr>,
    ) -> io::Result<(String, MountFlags, String)> {
        let is_remote = matches!(self.r#type.as_str(), "nfs" | "nfs4" | "cifs" | "smb3");
        let (mut flags, mut data) = (MountFlags::empty(), Vec::new());
        for word in self.words() {
            let flag = FLAGS
                .iter()
                .find(|(on, off, _)| word == *on || word == *off);
            match (flag, word.strip_prefix("addr=")) {
                (Some((on, _, flag)), _) => flags.set(*flag, word == *on),
                (None, Some(server)) if is_remote => {
                    data.push(format!("addr={}", resolve(server)?))
                }
                (None, _) => data.push(word.to_owned()),
            }
        }
        // The device has the form `//server/share` or `server:/path`.
        let server = match self.device.strip_prefix("//") {
            Some(rest) => rest.split('/').next(),
            None => self.device.split_once(":/").map(|(server, _)| server),
        };
        if let Some(server) = server.filter(|it| is_remote && !it.is_empty())
            && !data
                .iter()
                .any(|it| it.starts_with("addr=") || it.starts_with("ip="))
        {
            data.push(format!("addr={}", resolve(server)?));
        }
        Ok((self.device.clone(), flags, data.join(",")))
    }

    /// Mounts the file system. Blocks, for minutes if its server does not answer.
    pub(super) fn mount(&self, target: &Path) -> io::Result<()> {
        let (device, flags, data) = self.arguments(resolve)?;
        let (kind, data) = (self.r#type.as_str(), CString::new(data)?);
        mount(&device, target, kind, flags, &*data).map_err(|error| {
            let advice = match error {
                Errno::NODEV => "the kernel of this node lacks that file system",
                _ => "check its options, and see `dmesg` on the node",
            };
            io::Error::other(format!(
                "cannot mount {device} as {kind}: {error}; {advice}"
            ))
        })
    }
}

fn resolve(server: &str) -> io::Result<IpAddr> {
    let found = (server.trim_matches(['[', ']']), 0).to_socket_addrs();
    let found = found.map_err(|error| io::Error::other(format!("server {server}: {error}")))?;
    let address = found.map(|it| it.ip()).min_by_key(IpAddr::is_ipv6);
    address.ok_or_else(|| io::ErrorKind::NotFound.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_gets_the_address_of_a_server() {
        for (kind, device, o, data) in [
            (
                "nfs",
                ":/data",
                "addr=nas,ro,nolock",
                "addr=192.0.2.1,nolock",
            ),
            ("nfs4", "nas:/data", "ro,noexec,exec", "addr=192.0.2.1"),
            (
                "cifs",
                "//nas/data",
                "ro,password=a",
                "password=a,addr=192.0.2.1",
            ),
            ("ext4", "nas:/data", "defaults,ro", ""),
        ] {
            let options = Options {
                r#type: kind.to_owned(),
                device: device.to_owned(),
                o: o.to_owned(),
            };
            let arguments = options.arguments(|name| {
                assert_eq!(name, "nas");
                Ok([192, 0, 2, 1].into())
            });
            assert_eq!(
                arguments.unwrap(),
                (device.to_owned(), MountFlags::RDONLY, data.to_owned())
            );
        }
    }
}
