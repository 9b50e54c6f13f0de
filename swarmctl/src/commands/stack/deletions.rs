//! Asks Git whether missing files were part of a release. All others count as data. Everything here blocks.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use skep_stack::rules::{Deleted, Deletion};

use super::scan::is_placeholder;
use crate::commands::git::run as git;

/// The number of files that a message names.
const MAX_NAMED: usize = 10;

/// Describes the loss of data that a deletion can cause.
pub(super) fn loss(Deletion { source, deleted }: &Deletion) -> Option<String> {
    let name = &source.name;
    let text = match deleted {
        Deleted::Files(files) => {
            let released = released(&source.path, files).unwrap_or_default();
            let mut data = files.iter().filter(|file| !released.contains(*file));
            let shown = data
                .by_ref()
                .take(MAX_NAMED)
                .map(|file| format!("{name}/{}", file.display()));
            let shown = Vec::from_iter(shown).join(", ");
            let more = match data.count() {
                _ if shown.is_empty() => return None,
                0 => String::new(),
                count => format!(" and {count} more"),
            };
            format!(
                "the deploy would delete {shown}{more}, which this machine lacks and Git does not show as part of a release; fetch the files with `swarmctl cp`"
            )
        }
        Deleted::All if was_released(&source.path) == Some(true) => return None,
        Deleted::All => format!(
            "{name} is missing or empty on this machine, so its services would lose the content that they have now; fetch it with `swarmctl cp`"
        ),
        Deleted::Unknown => format!(
            "{name} has changed and its node cannot compare it, so the deploy might delete data; repeat it when `swarmctl node ls` shows that node as ready"
        ),
    };
    Some(source.place.problem(text).to_string())
}

/// Returns those of the missing `files` of a directory that a commit has had. `None` if Git cannot tell.
fn released(directory: &Path, files: &[PathBuf]) -> Option<BTreeSet<PathBuf>> {
    let committed = committed(directory)?;
    // The shallow clone of a pipeline has no history. There, a file counts if its directory has committed files.
    let is_shallow = git(directory, "rev-parse --is-shallow-repository", &[])?.trim() == "true";
    let neighbours = committed
        .iter()
        .filter(|file| is_shallow && !is_placeholder(file));
    let parents = BTreeSet::from_iter(neighbours.map(|file| file.parent()));
    // A commit also deletes data that was added by mistake. Git ignores such files afterwards.
    let ignored = paths(&git(directory, "check-ignore -z --stdin", files)?);
    let known = files
        .iter()
        .filter(|file| committed.contains(*file) || parents.contains(&file.parent()));
    Some(
        known
            .filter(|file| !ignored.contains(*file))
            .cloned()
            .collect(),
    )
}

/// Whether a missing or empty path has had files of a release. `None` if Git cannot tell.
fn was_released(path: &Path) -> Option<bool> {
    let directory = path.ancestors().find(|above| above.is_dir())?;
    let files = committed(directory)?.into_iter();
    let files = Vec::from_iter(
        files.filter(|file| directory.join(file).starts_with(path) && !is_placeholder(file)),
    );
    Some(!files.is_empty() && released(directory, &files)?.len() == files.len())
}

/// Returns the files that any commit has had in a directory.
fn committed(directory: &Path) -> Option<BTreeSet<PathBuf>> {
    let log = "log -z --format= --name-only --root --diff-filter=AD --no-renames --no-show-signature --full-history --relative HEAD --branches --remotes -- .";
    Some(paths(&git(directory, log, &[])?))
}

fn paths(output: &str) -> BTreeSet<PathBuf> {
    output.split_terminator('\0').map(PathBuf::from).collect()
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn only_files_of_a_release_are_deleted_without_consent() {
        let root = tempfile::tempdir().unwrap();
        let script = "
            commit() { git add -A; git -c user.name=a -c user.email=a@example.com commit -qm a; }
            git init -q full; cd full; mkdir -p site/uploads gone
            for file in site/kept site/old site/mistake site/uploads/.gitkeep gone/a; do echo a >$file; done; commit
            rm -r site/old site/mistake gone; echo mistake >.gitignore; commit
            git clone -q --depth 1 file://$PWD ../shallow; mkdir ../plain; cp -r site ../plain";
        let mut shell = Command::new("sh");
        shell
            .args(["-ec", script])
            .env("GIT_CONFIG_GLOBAL", "/dev/null")
            .current_dir(&root);
        assert!(shell.status().unwrap().success());
        let file = |name: &str| Deleted::Files(vec![name.into()]);
        for (path, deleted, is_loss) in [
            ("full/site", file("old"), false),
            ("full/site", file("mistake"), true),
            ("full/site", file("untracked"), true),
            ("full/site", Deleted::Unknown, true),
            ("full/gone", Deleted::All, false),
            ("full/site/mistake", Deleted::All, true),
            ("full/site/uploads", Deleted::All, true),
            ("shallow/site", file("old"), false),
            ("shallow/site", file("mistake"), true),
            ("shallow/site", file("uploads/photo"), true),
            ("plain/site", file("old"), true),
        ] {
            let source = skep_compose::Source {
                path: root.path().join(path),
                name: path.to_owned(),
                is_file: false,
                is_absolute: false,
                volume: None,
                hidden: BTreeSet::new(),
                place: Default::default(),
            };
            let deletion = Deletion { source, deleted };
            assert_eq!(loss(&deletion).is_some(), is_loss, "{deletion:?}");
        }
    }
}
