//! The secrets and configs that a container gets as files.
//!
//! The files are in a directory that only the daemon can enter, and in memory if the host has a suitable file system.
//! Each file is mounted read-only into the container.

use std::path::{Path, PathBuf};

use rustix::process::geteuid;
use skep_proto::v1::{self, config_reference, secret_reference};

use crate::{dependencies::Dependencies, executor::memory_dir};

/// The directories for secrets and configs whose target is a relative path. Docker uses the same ones.
const SECRETS: &str = "/run/secrets";
const CONFIGS: &str = "";

/// A secret or config as a file in the container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct File {
    pub(crate) source: Source,
    /// The name of the secret or config.
    pub(crate) name: String,
    /// The absolute path in the container.
    pub(crate) target: String,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    /// The permissions, as for chmod(2).
    pub(crate) mode: u32,
}

/// The ID of the secret or config with the content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    Secret(String),
    Config(String),
}

pub(crate) fn convert(spec: &v1::ContainerSpec) -> Result<Vec<File>, String> {
    let mut files = Vec::new();
    for secret in &spec.secrets {
        let name = &secret.secret_name;
        let Some(secret_reference::Target::File(target)) = &secret.target else {
            return Err(format!("secret {name:?} has no target file"));
        };
        let source = Source::Secret(secret.secret_id.clone());
        let file = file(source, name, target, SECRETS);
        files.push(file.map_err(|why| format!("secret {name:?}: {why}"))?);
    }
    for config in &spec.configs {
        let name = &config.config_name;
        let target = match &config.target {
            Some(config_reference::Target::File(target)) => target,
            // This config is for a credential spec, which `security` refuses.
            Some(config_reference::Target::Runtime(_)) => continue,
            None => return Err(format!("config {name:?} has no target file")),
        };
        let source = Source::Config(config.config_id.clone());
        let file = file(source, name, target, CONFIGS);
        files.push(file.map_err(|why| format!("config {name:?}: {why}"))?);
    }
    Ok(files)
}

fn file(source: Source, name: &str, target: &v1::FileTarget, dir: &str) -> Result<File, String> {
    let path = match target.name.as_str() {
        "" => return Err("its target has no path".to_owned()),
        path if path.starts_with('/') => path.to_owned(),
        path => format!("{dir}/{path}"),
    };
    let number = |what, text: &str| match text {
        "" => Ok(0),
        text => text
            .parse()
            .map_err(|_| format!("{what} {text:?} of its target is not a number")),
    };
    Ok(File {
        source,
        name: name.to_owned(),
        target: path,
        uid: number("user", &target.uid)?,
        gid: number("group", &target.gid)?,
        mode: unix_mode(target.mode),
    })
}

/// Converts the bits of Go's `FileMode` to Unix permissions.
fn unix_mode(mode: u32) -> u32 {
    let special = [(23, 0o4000), (22, 0o2000), (20, 0o1000)];
    let special = special
        .into_iter()
        .filter(|(bit, _)| mode & (1 << bit) != 0)
        .fold(0, |bits, (_, special)| bits | special);
    mode & 0o777 | special
}

/// The reason why the files could not be created.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum FileError {
    /// No manager has sent this secret or config.
    Missing(String),
    Other(String),
}

/// A file to mount.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FileMount {
    /// The path on the host.
    pub(crate) source: PathBuf,
    /// The path in the container.
    pub(crate) target: String,
}

/// Writes the files of a task and returns their mounts. Existing files are replaced. `dir` is the
/// directory of the task on disk, which is used if there is no suitable file system in memory.
///
/// This function is not async, so it cannot be cancelled. A cancelled call could otherwise write
/// files after [`remove`].
pub(crate) fn write(
    task_id: &str,
    dir: &Path,
    files: &[File],
    dependencies: &Dependencies,
) -> Result<Vec<FileMount>, FileError> {
    if files.is_empty() {
        return Ok(Vec::new());
    }
    let has_program = files.iter().any(|file| file.mode & 0o111 != 0);
    let dir = memory_dir::make(task_id, &dir.join("files"), has_program).map_err(|error| {
        FileError::Other(format!(
            "cannot create files for secrets and configs: {error}"
        ))
    })?;
    let mut mounts = Vec::new();
    for (number, file) in files.iter().enumerate() {
        let data = match &file.source {
            Source::Secret(id) => {
                let secret = dependencies.secret(id, task_id);
                secret.map(|secret| secret.spec().data.clone())
            }
            Source::Config(id) => dependencies
                .config(id)
                .map(|config| config.spec().data.clone()),
        };
        let what = match &file.source {
            Source::Secret(_) => format!("secret {:?}", file.name),
            Source::Config(_) => format!("config {:?}", file.name),
        };
        let Some(data) = data else {
            let why = format!("{what} is not on this node: it was removed or never assigned");
            return Err(FileError::Missing(why));
        };
        let path = dir.join(number.to_string());
        // Only root can change the owner. Root in the container can read the files with any owner.
        let given = geteuid().is_root() || file.uid != 0 || file.gid != 0;
        let owner = given.then_some((file.uid, file.gid));
        let made = memory_dir::write(&path, &data, owner, file.mode);
        made.map_err(|error| {
            FileError::Other(format!("cannot create the file of {what}: {error}"))
        })?;
        mounts.push(FileMount {
            source: path,
            target: file.target.clone(),
        });
    }
    Ok(mounts)
}

/// Removes the files that [`write`] has created in memory.
pub(crate) fn remove(task_id: &str) {
    if let Err(error) = memory_dir::remove(task_id, None) {
        tracing::error!(task_id, %error, "cannot remove the files of secrets and configs");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(name: &str) -> v1::FileTarget {
        v1::FileTarget {
            name: name.to_owned(),
            mode: 0o444,
            ..Default::default()
        }
    }

    fn secret(target: v1::FileTarget) -> v1::ContainerSpec {
        v1::ContainerSpec {
            secrets: vec![v1::SecretReference {
                secret_id: "id".into(),
                secret_name: "key".into(),
                target: Some(secret_reference::Target::File(target)),
            }],
            ..Default::default()
        }
    }

    fn config(target: v1::FileTarget) -> v1::ContainerSpec {
        v1::ContainerSpec {
            configs: vec![v1::ConfigReference {
                config_id: "id".into(),
                config_name: "key".into(),
                target: Some(config_reference::Target::File(target)),
            }],
            ..Default::default()
        }
    }

    #[test]
    fn relative_targets_have_their_usual_places() {
        let path = |spec| convert(&spec).unwrap().remove(0).target;
        assert_eq!(path(secret(target("a/b"))), "/run/secrets/a/b");
        assert_eq!(path(secret(target("/etc/key"))), "/etc/key");
        assert_eq!(path(config(target("app.conf"))), "/app.conf");
        assert_eq!(path(config(target("/etc/app"))), "/etc/app");
    }

    #[test]
    fn owners_are_numbers() {
        let owned = v1::FileTarget {
            uid: "7".into(),
            gid: "8".into(),
            ..target("a")
        };
        let file = convert(&secret(owned)).unwrap().remove(0);
        assert_eq!((file.uid, file.gid, file.mode), (7, 8, 0o444));
        let named = v1::FileTarget {
            uid: "web".into(),
            ..target("a")
        };
        let why = convert(&secret(named)).unwrap_err();
        assert!(why.contains("\"key\"") && why.contains("\"web\""), "{why}");
        assert!(convert(&config(target(""))).is_err());
    }

    #[test]
    fn modes_are_translated() {
        assert_eq!(unix_mode(0o640), 0o640);
        assert_eq!(unix_mode(1 << 23 | 1 << 20 | 1 << 31 | 0o755), 0o5755);
    }
}
