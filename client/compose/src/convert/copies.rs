//! Replaces a bind mount of the user's own files with configs, because the nodes do not have these files. The rules of
//! Compose do this only for a small file that no service can change.

use std::{
    io,
    path::{Path, PathBuf},
};

use skep_proto::v1::{
    ContainerSpec, FileTarget, Mount, SecretSpec, config_reference,
    mount::{TmpfsOptions, Type},
    secret_reference,
};

use super::{
    Converter, Payload, PayloadKind,
    payloads::{self, MAX_BYTES},
    view::View,
};
use crate::{Entry, Problem, problem::Result};

/// The number of files and directories of one mount. Every manager keeps them in memory.
const MAX_ENTRIES: usize = 250;
/// The size of the files of one mount, in bytes.
const MAX_TOTAL_BYTES: usize = 8 << 20;
/// The length of a generated name. A version adds some characters, and the managers allow 64.
const MAX_NAME: usize = 56;

/// Words in the name of a directory that mean that a program keeps its data there.
const DATA_WORDS: [&str; 14] = [
    "data",
    "db",
    "database",
    "pgdata",
    "dbdata",
    "storage",
    "uploads",
    "media",
    "log",
    "logs",
    "backup",
    "backups",
    "letsencrypt",
    "acme",
];

/// The start of the files that databases write.
const DATABASE: &[u8] = b"SQLite format";

impl<'a> Converter<'a> {
    /// Adds a copy of one file, with its mode. Its owner matters only if not everybody may read it.
    pub(super) fn copy_file(
        &mut self,
        entry: View<'a>,
        mount: &Mount,
        container: &mut ContainerSpec,
    ) -> Result<()> {
        let path = Path::new(&mount.source);
        let Ok(Entry::File(mode)) = self.context.files.entry(path, true) else {
            return Ok(());
        };
        let name = self.context.name(path);
        let refuse = |why: &str| entry.problem(format!("{name} {why}"));
        let position = self.position("files", &mount.source, |this| {
            this.file(path, mode, entry, &refuse)
        })?;
        let owner = match mode & 0o004 {
            0 => self.context.files.owner(path),
            _ => Default::default(),
        };
        let file = FileTarget {
            name: mount.target.clone(),
            uid: owner.uid.to_string(),
            gid: owner.gid.to_string(),
            // The umask of a checkout must not replace tasks.
            mode: mode & 0o757 & !self.project.umask,
        };
        self.refer(position, file, container);
        Ok(())
    }

    fn refer(&self, position: usize, file: FileTarget, container: &mut ContainerSpec) {
        let Payload { kind, spec } = &self.payloads[position];
        let reference = (position.to_string(), spec.annotations().name.clone(), file);
        match kind {
            PayloadKind::Secret => container.secrets.push(payloads::secret(reference)),
            PayloadKind::Config => container.configs.push(payloads::config(reference)),
        }
    }

    /// Adds read-only copies of a file or a directory, as the rules of Swarm need them.
    pub(super) fn copy(
        &mut self,
        entry: View<'a>,
        mount: &Mount,
        container: &mut ContainerSpec,
    ) -> Result<()> {
        let (source, target) = (Path::new(&mount.source), Path::new(&mount.target));
        let name = self.context.name(source);
        let refuse = |why: &str| {
            if mount.readonly {
                return entry.problem(format!(
                    "{name} {why}, so it is not uploaded; correct the path, or put the files into the image. For a directory that the nodes have, write its absolute path"
                ));
            }
            entry.problem(format!(
                "{name} {why}, so it is not uploaded. For data, use a named volume such as `data:{}`; `swarmctl volume import` \
                 fills it. For a directory that the nodes have, write its absolute path",
                mount.target
            ))
        };
        // The files of a directory give way to the other mounts, secrets and configs in it.
        let inner: Vec<_> = targets(container)
            .filter(|it| it.starts_with(target))
            .collect();
        let files = self.list(source, target, &inner, entry, &refuse)?;
        let is_directory = files.first().is_none_or(|it| it.0 != source);
        let (mut bytes, mut has_content) = (0, false);
        for (path, inside, mode) in files {
            let position = self.position("files", &path.to_string_lossy(), |this| {
                this.file(&path, mode, entry, &refuse)
            })?;
            let spec = &self.payloads[position].spec;
            bytes += spec.data.len();
            has_content |= spec.templating.is_none();
            if bytes > MAX_TOTAL_BYTES {
                return Err(refuse(&format!(
                    "has more than {} MiB",
                    MAX_TOTAL_BYTES >> 20
                )));
            }
            if !mount.readonly && spec.data.starts_with(DATABASE) {
                return Err(refuse("has a database"));
            }
            let file = FileTarget {
                name: inside.to_string_lossy().into_owned(),
                uid: "0".to_owned(),
                gid: "0".to_owned(),
                mode: if mode & 0o100 == 0 { 0o444 } else { 0o555 },
            };
            self.refer(position, file, container);
        }
        if !mount.readonly {
            if !has_content {
                return Err(refuse("is empty and writable"));
            }
            if is_directory && is_for_data(source, target) {
                return Err(refuse(
                    "seems to hold data (add `:ro` if the service only reads it)",
                ));
            }
            let lost = if is_directory {
                ", and new files there are lost with the task"
            } else {
                ""
            };
            let text = format!(
                "the service gets a read-only copy of {name}{lost}; add `:ro` if that is all it needs"
            );
            self.context.warn(entry.problem(text));
        }
        if is_directory {
            // This hides the files that the image has there, as a bind mount does.
            container.mounts.push(Mount {
                r#type: Type::Tmpfs.into(),
                target: mount.target.clone(),
                tmpfs_options: Some(TmpfsOptions {
                    mode: 0o755,
                    ..Default::default()
                }),
                ..Default::default()
            });
        }
        Ok(())
    }

    /// Returns the files at `source`, each with its path in the container and its permissions.
    fn list(
        &self,
        source: &Path,
        target: &Path,
        inner: &[PathBuf],
        entry: View<'_>,
        refuse: &dyn Fn(&str) -> Problem,
    ) -> Result<Vec<(PathBuf, PathBuf, u32)>> {
        let (mut open, mut files, mut seen) =
            (vec![(source.to_owned(), target.to_owned())], Vec::new(), 0);
        while let Some((path, inside)) = open.pop() {
            // A link could lead to any file of the user. A bind mount would not follow it either.
            match self.context.files.entry(&path, path == source) {
                Ok(Entry::File(mode)) => files.push((path, inside, mode)),
                Ok(Entry::Directory(mut names)) => {
                    seen += names.len();
                    if seen > MAX_ENTRIES {
                        return Err(refuse(&format!("has more than {MAX_ENTRIES} files")));
                    }
                    names.retain(|it| it != ".git" && !inner.contains(&inside.join(it)));
                    open.extend(names.iter().map(|it| (path.join(it), inside.join(it))));
                }
                Ok(Entry::Other) => {
                    return Err(refuse(&format!(
                        "has a link or a special file at {}",
                        self.context.name(&path)
                    )));
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    return Err(refuse("does not exist"));
                }
                Err(error) => return Err(self.context.unreadable(&path, &error, entry.place)),
            }
        }
        files.sort();
        Ok(files)
    }

    /// Reads a file. It becomes a secret unless everybody may read it and its name does not suggest one.
    fn file(
        &mut self,
        path: &Path,
        mode: u32,
        entry: View<'_>,
        refuse: &dyn Fn(&str) -> Problem,
    ) -> Result<Payload> {
        let data = self.context.read(path, MAX_BYTES, entry.place);
        let data = data.map_err(|error| refuse(&format!("cannot be copied ({})", error.text)))?;
        let relative = path
            .strip_prefix(&self.project.directory)
            .unwrap_or(path)
            .to_string_lossy();
        let plain = relative.replace(
            |letter: char| !letter.is_ascii_alphanumeric() && letter != '.',
            "-",
        );
        let mut name = format!("{}_{plain}", self.project.name);
        name.truncate(MAX_NAME);
        let name = name.trim_end_matches(['.', '-', '_']).to_owned();
        let is_key = data.windows(16).any(|it| it == b"PRIVATE KEY-----");
        let is_env = path
            .file_name()
            .is_some_and(|it| it.to_string_lossy().starts_with(".env"));
        let spec = SecretSpec {
            annotations: self.annotations(
                name,
                View {
                    node: None,
                    ..entry
                },
            ),
            data: data.into(),
            ..Default::default()
        };
        let payload = Payload {
            kind: match mode & 0o004 == 0 || is_key || is_env {
                true => PayloadKind::Secret,
                false => PayloadKind::Config,
            },
            spec,
        };
        payload.accept().map_err(|error| {
            refuse(&format!(
                "cannot be copied ({}: {error})",
                self.context.name(path)
            ))
        })
    }
}

/// Returns the paths in the container at which something is mounted.
fn targets(container: &ContainerSpec) -> impl Iterator<Item = PathBuf> {
    let secrets = container
        .secrets
        .iter()
        .filter_map(|it| match it.target.as_ref()? {
            secret_reference::Target::File(file) => {
                Some(Path::new("/run/secrets").join(&file.name))
            }
        });
    let configs = container
        .configs
        .iter()
        .filter_map(|it| match it.target.as_ref()? {
            config_reference::Target::File(file) => Some(Path::new("/").join(&file.name)),
            config_reference::Target::Runtime(_) => None,
        });
    container
        .mounts
        .iter()
        .map(|it| PathBuf::from(&it.target))
        .chain(secrets)
        .chain(configs)
}

fn is_for_data(source: &Path, target: &Path) -> bool {
    let names = [source, target].map(|it| {
        it.file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .to_lowercase()
    });
    let mut words = names.iter().flat_map(|it| it.split(['-', '_', '.']));
    ["/var/lib", "/var/log", "/data"]
        .iter()
        .any(|it| target.starts_with(it))
        || words.any(|it| DATA_WORDS.contains(&it))
}
