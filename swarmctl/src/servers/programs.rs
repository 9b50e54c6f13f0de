//! The programs on this machine that servers receive.

use std::{
    env,
    fs::File,
    io::Read as _,
    path::{Path, PathBuf},
};

use crate::Error;

/// The unit for programs in /usr/local/bin. The package contains its own.
pub(crate) const UNIT: &str = include_str!("../../../deploy/systemd/swarmd.service");

/// The file that keeps needrestart from restarting that unit.
pub(crate) const NEEDRESTART: &str = include_str!("../../../deploy/needrestart/swarmd.conf");

/// The way in which Skep is installed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Method {
    Package,
    Programs,
}

impl Method {
    /// Returns the path at which swarmd is installed.
    pub fn program(self) -> &'static str {
        match self {
            Self::Package => "/usr/bin/swarmd",
            Self::Programs => "/usr/local/bin/swarmd",
        }
    }
}

/// A Debian package, or the two programs.
#[derive(Debug)]
pub(crate) struct Programs {
    pub method: Method,
    /// The name of each file on a server, and its path on this machine.
    pub files: Vec<(&'static str, PathBuf)>,
}

impl Programs {
    /// Finds the programs at `given`. The default is this swarmctl, with the swarmd beside it or on the PATH.
    pub fn find(given: Option<&Path>) -> Result<Self, Error> {
        let programs = |swarmd, swarmctl| {
            let files = vec![("swarmd", swarmd), ("swarmctl", swarmctl)];
            (Method::Programs, files)
        };
        let (method, files) = match given {
            Some(path) if path.is_dir() => programs(path.join("swarmd"), path.join("swarmctl")),
            Some(path) => (Method::Package, vec![("skep.deb", path.to_owned())]),
            None => {
                let own = env::current_exe().map_err(|it| unusable(&format!("swarmctl: {it}")))?;
                let path = env::var_os("PATH").unwrap_or_default();
                let others = env::split_paths(&path).filter(|it| it.is_absolute());
                let mut all = [own.with_file_name("swarmd")]
                    .into_iter()
                    .chain(others.map(|it| it.join("swarmd")));
                let found = all.find(|it| it.is_file());
                let absent = || unusable("there is no swarmd beside swarmctl or on the PATH");
                programs(found.ok_or_else(absent)?, own)
            }
        };
        let (magic, kind) = match method {
            Method::Package => (b"!<ar", "Debian package"),
            Method::Programs => (b"\x7fELF", "program for Linux"),
        };
        for (_, path) in &files {
            let mut start = [0; 4];
            // Opening a pipe would wait for ever.
            if path.metadata().map_or(true, |it| it.is_file()) {
                let read = File::open(path).and_then(|mut it| it.read(&mut start));
                read.map_err(|error| unusable(&format!("{}: {error}", path.display())))?;
            }
            if start != *magic {
                return Err(unusable(&format!("{} is no {kind}", path.display())));
            }
        }
        Ok(Self { method, files })
    }
}

fn unusable(reason: &str) -> Error {
    Error::Usage(format!(
        "{reason}; give --from a Debian package of Skep, or a directory with swarmd and swarmctl"
    ))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn only_a_package_or_a_directory_with_both_programs_is_accepted() {
        let dir = tempfile::tempdir().unwrap();
        let find = |name: &str| {
            let found = Programs::find(Some(&dir.path().join(name)));
            found.map(|it| it.method).map_err(|it| it.to_string())
        };
        fs::write(dir.path().join("swarmd"), "\x7fELF").unwrap();
        assert!(find("").unwrap_err().contains("swarmctl: No such file"));
        fs::write(dir.path().join("swarmctl"), "#!/bin/sh").unwrap();
        assert!(find("").unwrap_err().contains("no program for Linux"));
        fs::write(dir.path().join("swarmctl"), "\x7fELF").unwrap();
        assert_eq!(find(""), Ok(Method::Programs));
        assert!(find("swarmd").unwrap_err().contains("no Debian package"));
        fs::write(dir.path().join("a.deb"), "!<arch>\n").unwrap();
        assert_eq!(find("a.deb"), Ok(Method::Package));
    }

    #[test]
    fn a_server_gets_what_the_package_depends_on() {
        let build = include_str!("../../../deploy/debian/build");
        let lists = build.lines().filter_map(|it| {
            it.strip_prefix("Depends: ")
                .or(it.strip_prefix("Recommends: "))
        });
        let choices = lists.flat_map(|it| it.split(", "));
        let names = Vec::from_iter(choices.filter_map(|it| it.split(' ').next()));
        assert!(names.contains(&"nftables"));
        for name in names.into_iter().filter(|it| *it != "libc6") {
            let line = format!("|| echo {name}\n");
            assert!(include_str!("steps.bash").contains(&line), "{name}");
        }
        assert!(UNIT.contains(&format!("ExecStart={}\n", Method::Programs.program())));
    }
}
