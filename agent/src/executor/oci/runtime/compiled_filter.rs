//! Keeps the last filter for system calls that crun has compiled. Compiling takes a quarter of a container's start.
//!
//! Most containers have the same filter. A runtime that does not know the annotation compiles the filter itself.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::Container;
use crate::disk;

const ANNOTATION: &str = "run.oci.seccomp_bpf_data";
const FILE: &str = "filter.json";
const MAX_FILE: u64 = 16 << 20;

#[derive(Serialize, Deserialize)]
struct Compiled {
    filter: Value,
    program: String,
}

fn shared_file(container: &Container) -> PathBuf {
    container.bundle.with_file_name(FILE)
}

fn read<T: for<'a> Deserialize<'a>>(path: &Path) -> Option<T> {
    serde_json::from_slice(&disk::read(path, MAX_FILE).ok()??).ok()
}

/// Adds the compiled filter to the configuration of a container. Returns the filter if it must be compiled.
pub(super) fn offer(container: &Container) -> Option<Value> {
    let file = container.bundle.join("config.json");
    let mut config: Value = read(&file)?;
    let filter = config.pointer("/linux/seccomp")?;
    let compiled = read::<Compiled>(&shared_file(container)).filter(|it| it.filter == *filter);
    let Some(compiled) = compiled else {
        return Some(filter.clone());
    };
    config["annotations"][ANNOTATION] = compiled.program.into();
    // After an error, the old configuration applies.
    let _ = disk::write_volatile(&file, config.to_string().as_bytes());
    None
}

/// Stores the program that the runtime has made of the filter of a new container.
pub(super) fn keep(container: &Container, filter: Value) -> io::Result<()> {
    let program = fs::read(container.states().join(&container.id).join("seccomp.bpf"))?;
    if program.is_empty() {
        return Ok(());
    }
    let program = BASE64_STANDARD.encode(program);
    // Other monitors do the same at the same time.
    let own = container.bundle.join(FILE);
    disk::write_volatile(&own, &serde_json::to_vec(&Compiled { filter, program })?)?;
    fs::rename(own, shared_file(container))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_container_with_the_same_filter_gets_the_program() {
        let dir = tempfile::tempdir().unwrap();
        let create = |id: &str, linux: Value| {
            let container = Container {
                id: id.to_owned(),
                bundle: dir.path().join(id),
                program: None,
                init: false,
            };
            let (state, file) = (
                container.states().join(id),
                container.bundle.join("config.json"),
            );
            fs::create_dir_all(&state).unwrap();
            fs::write(&file, json!({ "linux": linux }).to_string()).unwrap();
            if let Some(filter) = offer(&container) {
                fs::write(state.join("seccomp.bpf"), id).unwrap();
                keep(&container, filter).unwrap();
            }
            read::<Value>(&file).unwrap()["annotations"][ANNOTATION].clone()
        };
        let filter = |errno: u8| json!({ "seccomp": { "defaultErrnoRet": errno } });
        assert_eq!(create("first", filter(1)), Value::Null);
        assert_eq!(create("same", filter(1)), BASE64_STANDARD.encode("first"));
        assert_eq!(create("unconfined", json!({})), Value::Null);
        assert_eq!(create("other", filter(38)), Value::Null);
    }
}
