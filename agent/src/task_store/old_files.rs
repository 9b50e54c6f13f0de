//! Reads the files in which earlier versions stored each task: `tasks/<id>/{task.pb,status.pb,process.json}`.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use super::{Part, is_safe};
use crate::{
    database::{Change, Contents, File},
    disk,
};

/// The largest size of a file in bytes. A task arrives in one message, which is smaller than this.
const MAX_FILE: u64 = 64 << 20;

/// The files and the entries of the database that replace them. The content is the same.
const FILES: [(&str, Part); 3] = [
    ("task.pb", Part::Task),
    ("status.pb", Part::Status),
    ("process.json", Part::Record),
];

/// Returns the directories with such files, and the entries that `contents` lacks.
pub(super) fn find(root: &Path, contents: &Contents) -> io::Result<(Vec<PathBuf>, Vec<Change>)> {
    let mut dirs = Vec::new();
    let mut changes = Vec::new();
    for entry in fs::read_dir(root)? {
        let dir = entry?.path();
        let id = dir.file_name().and_then(|name| name.to_str());
        let Some(id) = id.filter(|id| is_safe(id)) else {
            continue;
        };
        let is_new = !contents.contains_key(&Part::Task.key(id));
        let mut found = false;
        for (name, part) in FILES {
            match disk::read(&dir.join(name), MAX_FILE) {
                Ok(None) => continue,
                Ok(Some(bytes)) if is_new => changes.push((part.key(id), Some(bytes))),
                Ok(Some(_)) => {}
                Err(error) => {
                    tracing::error!(task_id = id, name, %error, "a file of a task cannot be read");
                }
            }
            found = true;
        }
        if found {
            dirs.push(dir);
        }
    }
    Ok((dirs, changes))
}

/// Moves the tasks of an earlier version into the database and removes their files.
///
/// After a power cut, removed files can exist again. So the files of a task that is already in the database are only
/// removed.
pub(super) fn take_over(root: &Path, file: &mut File, contents: &mut Contents) -> io::Result<()> {
    let (dirs, changes) = find(root, contents)?;
    if dirs.is_empty() {
        return Ok(());
    }
    file.commit(changes.iter())?;
    tracing::info!(
        tasks = dirs.len(),
        "tasks of an earlier version were moved into the database"
    );
    contents.extend(
        changes
            .into_iter()
            .filter_map(|(key, value)| Some((key, value?))),
    );
    for dir in dirs {
        for (name, _) in FILES {
            for path in [dir.join(name), dir.join(format!("{name}.tmp"))] {
                match fs::remove_file(path) {
                    Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                    _ => {}
                }
            }
        }
        // This fails if the directory contains the output of the task. Then it must stay.
        let _ = fs::remove_dir(dir);
    }
    Ok(())
}
