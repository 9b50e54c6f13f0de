//! Describes the files of a container in one form, whether an engine exports them or they are in a directory.

use std::{
    collections::{BTreeMap, HashMap},
    fs,
    io::Read as _,
    os::unix::fs::{FileTypeExt as _, MetadataExt as _},
    path::{Path, PathBuf},
};

use tar::EntryType;

use crate::archive::hex;

/// Files that the engine creates in each container. They are in no image.
const OF_THE_ENGINE: &[&str] = &[
    ".dockerenv",
    "dev",
    "proc",
    "sys",
    "etc/hostname",
    "etc/hosts",
    "etc/mtab",
    "etc/resolv.conf",
];

/// The description of each file by its path.
pub(crate) type Files = BTreeMap<String, String>;

fn is_skipped(path: &str) -> bool {
    let mut own = OF_THE_ENGINE.iter();
    matches!(path, "" | "etc") || own.any(|own| Path::new(path).starts_with(own))
}

fn describe(kind: EntryType, mode: u32, owner: (u64, u64), details: &str) -> String {
    format!("{kind:?} {:o} {owner:?} {details}", mode & 0o7777)
}

fn regular(content: &[u8], changed: i64, capabilities: &[u8]) -> String {
    let (size, digest) = (content.len(), &hex(content)[..12]);
    format!("{size} bytes, digest {digest}, time {changed}, capabilities {capabilities:?}")
}

/// Describes a directory without its content.
pub(crate) fn directory(path: &Path) -> String {
    let found = path.metadata().unwrap();
    let owner = (found.uid().into(), found.gid().into());
    describe(EntryType::Directory, found.mode(), owner, "")
}

/// Reads the archive of `docker export`.
pub(crate) fn exported(archive: &[u8]) -> Files {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let mut files = Files::new();
    for entry in tar::Archive::new(archive).entries().unwrap() {
        let mut entry = entry.unwrap();
        let path = text(&entry.path_bytes()).trim_end_matches('/').to_owned();
        let link = text(&entry.link_name_bytes().unwrap_or_default());
        let records = entry.pax_extensions().unwrap().into_iter().flatten();
        let mut records = records.map(Result::unwrap);
        let found = records.find(|it| it.key() == Ok("SCHILY.xattr.security.capability"));
        let capabilities = found.map_or(Vec::new(), |it| it.value_bytes().to_vec());
        let mut content = Vec::new();
        entry.read_to_end(&mut content).unwrap();
        let header = entry.header();
        let details = match header.entry_type() {
            EntryType::Regular => regular(&content, header.mtime().unwrap() as i64, &capabilities),
            _ => link,
        };
        let owner = (header.uid().unwrap(), header.gid().unwrap());
        let file = describe(header.entry_type(), header.mode().unwrap(), owner, &details);
        files.insert(path, file);
    }
    files.retain(|path, _| !is_skipped(path));
    files
}

/// Reads a directory in the order of `docker export`, which decides which name of a file counts as the hard link.
pub(crate) fn read(root: &Path) -> Files {
    let (mut files, mut inodes) = (Files::new(), HashMap::new());
    let mut waiting = vec![root.to_owned()];
    while let Some(path) = waiting.pop() {
        let name = path.strip_prefix(root).unwrap().to_string_lossy();
        let Ok(found) = path.symlink_metadata() else {
            // overlayfs lists a whiteout if only one layer has its directory.
            files.insert(name.to_string(), "only a name".to_owned());
            continue;
        };
        let inode = inodes.entry((found.dev(), found.ino()));
        let first = inode.or_insert_with(|| name.to_string());
        let (kind, details) = if found.is_dir() {
            let entries = fs::read_dir(&path).unwrap();
            let mut paths: Vec<PathBuf> = entries.map(|it| it.unwrap().path()).collect();
            paths.sort_unstable();
            waiting.extend(paths.into_iter().rev());
            (EntryType::Directory, String::new())
        } else if *first != name {
            (EntryType::Link, first.clone())
        } else if found.is_symlink() {
            let target = fs::read_link(&path).unwrap();
            (EntryType::Symlink, target.to_string_lossy().into_owned())
        } else if found.file_type().is_fifo() {
            (EntryType::Fifo, String::new())
        } else {
            assert!(found.is_file(), "{name} is a device or a socket");
            let mut value = [0; 64];
            let length = rustix::fs::getxattr(&path, "security.capability", &mut value);
            let content = fs::read(&path).unwrap();
            let details = regular(&content, found.mtime(), &value[..length.unwrap_or(0)]);
            (EntryType::Regular, details)
        };
        let owner = (found.uid().into(), found.gid().into());
        files.insert(
            name.to_string(),
            describe(kind, found.mode(), owner, &details),
        );
    }
    files.retain(|path, _| !is_skipped(path));
    files
}
