//! Asks Git about the user's project. Everything here blocks.

use std::{
    io::{Seek as _, Write as _},
    path::{Path, PathBuf},
    process::Command,
};

/// Runs Git with the paths of `input` on its standard input. Returns `None` if Git is missing or fails.
pub(super) fn run(directory: &Path, arguments: &str, input: &[PathBuf]) -> Option<String> {
    let mut file = tempfile::tempfile().ok()?;
    input
        .iter()
        .try_for_each(|path| write!(file, "{}\0", path.display()))
        .ok()?;
    file.rewind().ok()?;
    let output = Command::new("git")
        .args(arguments.split(' '))
        .current_dir(directory)
        .stdin(file)
        .output()
        .ok()?;
    // `check-ignore` exits with 1 if no path is ignored.
    matches!(output.status.code(), Some(0 | 1))
        .then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Whether each clone has this file.
pub(super) fn is_committed(path: &Path) -> bool {
    let listed = path
        .parent()
        .and_then(|directory| run(directory, "ls-tree -z --name-only HEAD", &[]));
    listed.is_some_and(|names| {
        names
            .split('\0')
            .any(|name| path.file_name().is_some_and(|own| own == name))
    })
}

/// Returns the commit of a directory, with `+` if its files have changes.
pub(super) fn commit(directory: &Path) -> Option<String> {
    let described = run(
        directory,
        "describe --always --dirty=+ --abbrev=12 --exclude=*",
        &[],
    );
    // The container of a pipeline can lack Git, or the right to read the repository.
    let of_pipeline = ["GITHUB_SHA", "CI_COMMIT_SHA"]
        .into_iter()
        .filter_map(|name| Some(format!("{:.12}", std::env::var(name).ok()?)));
    described
        .into_iter()
        .chain(of_pipeline)
        .map(|text| text.trim().to_owned())
        .find(|text| !text.is_empty())
}
