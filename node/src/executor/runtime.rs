//! Chooses the runtime of the executor `oci`. The node remembers its choice, because a package that is installed later
//! must not change how its containers run.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use anyhow::Context as _;
use skep_agent::executor::oci::{find_program, installed_runtime};
use tracing::{info, warn};

use crate::state_dir;

const BUILT_IN: &str = "builtin";
/// The name of the file with the choice.
pub(super) const FILE: &str = "runtime";

/// Returns the program of the runtime, or `None` for the built-in one. `option` is the value of `--runtime`.
pub(super) fn choose(option: Option<&Path>, state_dir: &Path) -> anyhow::Result<Option<PathBuf>> {
    let name = match option.filter(|it| !it.as_os_str().is_empty()) {
        Some(name) => name.to_owned(),
        None => remembered(state_dir, installed_runtime)?.into(),
    };
    info!(runtime = %name.display(), "containers get this runtime");
    if name == Path::new(BUILT_IN) {
        return Ok(None);
    }
    let program = find_program(&name).or_else(|| name.canonicalize().ok());
    program.map(Some).with_context(|| {
        let name = name.display();
        format!("runtime {name} does not exist; install it, or set --runtime {BUILT_IN}")
    })
}

fn remembered(
    state_dir: &Path,
    installed: impl Fn() -> Option<&'static str>,
) -> anyhow::Result<String> {
    let path = state_dir.join(FILE);
    // A node of an earlier version has both directories, and has used the built-in runtime.
    let has_run = ["certificates", "images"]
        .iter()
        .all(|it| state_dir.join(it).exists());
    let name = match fs::read_to_string(&path).as_deref().map(str::trim) {
        // The file may be cut short.
        Ok("") => installed(),
        Ok(start) if BUILT_IN.starts_with(start) => None,
        Ok(name) if find_program(name).is_some() => return Ok(name.to_owned()),
        Ok(runtime) => {
            warn!(
                runtime,
                "the runtime of this node is not installed any more; choosing another one"
            );
            installed()
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => installed().filter(|_| !has_run),
        Err(error) => anyhow::bail!("cannot read {}: {error}", path.display()),
    };
    let name = name.unwrap_or(BUILT_IN);
    state_dir::write(&path, format!("{name}\n"))
        .with_context(|| format!("cannot write {}", path.display()))?;
    Ok(name.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_node_takes_an_installed_runtime() {
        let [new, bare, upgraded] = [(); 3].map(|()| tempfile::tempdir().unwrap());
        for name in ["certificates", "images"] {
            fs::create_dir(upgraded.path().join(name)).unwrap();
        }
        // Each host has a program with this name.
        assert_eq!(remembered(new.path(), || Some("sh")).unwrap(), "sh");
        assert_eq!(remembered(bare.path(), || None).unwrap(), BUILT_IN);
        for (dir, expected) in [(&new, "sh"), (&bare, BUILT_IN), (&upgraded, BUILT_IN)] {
            assert_eq!(remembered(dir.path(), || Some("env")).unwrap(), expected);
        }
        for (damaged, expected) in [("", "env"), ("buil", BUILT_IN), ("cr", "env")] {
            fs::write(bare.path().join(FILE), damaged).unwrap();
            assert_eq!(remembered(bare.path(), || Some("env")).unwrap(), expected);
        }
        fs::write(new.path().join(FILE), "removed-runtime\n").unwrap();
        assert_eq!(remembered(new.path(), || Some("env")).unwrap(), "env");
    }
}
