//! Finds the node that a command such as `swarmd leave` is meant for.

use std::{
    collections::BTreeSet,
    fs,
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use anyhow::bail;

use crate::{dev, state_dir};

/// The state directory of `swarmd` without options, and that of the packages.
const DEFAULT: &str = "./swarmkitstate";
const PACKAGED: &str = "/var/lib/swarmd";

/// Returns the given state directory, or else the first of these that has a node: the default one, that of the only
/// `swarmd` that runs on this machine, and that of the packages.
///
/// # Errors
/// Fails if several nodes run, or if the directory is too new for this program.
pub(crate) fn state_dir(given: Option<PathBuf>) -> anyhow::Result<PathBuf> {
    let path = given.map_or_else(search, Ok)?;
    state_dir::check_format(&path)?;
    Ok(path)
}

/// Whether a node has ever run in this directory. If that cannot be known, the next step reports why.
pub(crate) fn has_node(path: &Path) -> bool {
    state_dir::lock_path(path).try_exists().unwrap_or(true) || state_dir::is_member(path)
}

fn search() -> anyhow::Result<PathBuf> {
    if has_node(DEFAULT.as_ref()) {
        return Ok(DEFAULT.into());
    }
    let found = match &Vec::from_iter(running())[..] {
        [] if has_node(PACKAGED.as_ref()) => PACKAGED.into(),
        [] => {
            writeln!(io::stderr(), "No node was found, so this uses {DEFAULT}.")?;
            return Ok(DEFAULT.into());
        }
        [only] => only.clone(),
        several => {
            let paths: Vec<_> = several.iter().map(|it| it.display().to_string()).collect();
            bail!(
                "several nodes run on this machine; choose one with --state-dir: {}",
                paths.join(", ")
            );
        }
    };
    writeln!(io::stderr(), "Using the node in {}.", found.display())?;
    Ok(found)
}

/// Returns the state directories that a process has locked.
fn running() -> BTreeSet<PathBuf> {
    let entries = |path: &Path| fs::read_dir(path).into_iter().flatten().flatten();
    let processes = entries("/proc".as_ref()).map(|it| it.path());
    let daemons = processes
        .filter(|it| fs::read(it.join("comm")).is_ok_and(|name| name.starts_with(b"swarmd")));
    let locked = daemons.flat_map(|process| {
        entries(&process.join("fd")).filter_map(move |descriptor| {
            let file = fs::read_link(descriptor.path()).ok()?;
            let dir = file
                .parent()
                .filter(|dir| state_dir::lock_path(dir) == file)?;
            // The same path means something else for a daemon in a container.
            process
                .ends_with(state_dir::owner(dir)?.to_string())
                .then(|| dir.to_owned())
        })
    });
    // `swarmd dev` locks the directory that contains those of its nodes.
    locked.filter(|dir| !dir.join(dev::FILE).exists()).collect()
}
