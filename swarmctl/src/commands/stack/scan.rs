//! Reads the user's files and directories for an upload, and packs them. Everything here blocks.

use std::{
    collections::BTreeMap,
    fs::{self, File, Metadata},
    io::{self, BufWriter, Read as _, Seek as _},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use prost::Message as _;
use skep_archives::digest::{Digest, Measured};
use skep_compose::Source;
use skep_model::upload::{DIRECTORY, MAX_FILES, Writer};
use skep_proto::skep::{UploadManifest, UploadedFile};
use skep_stack::rules::Scanned;

/// The size of all uploads of a deploy, in bytes.
const MAX_BYTES: u64 = 4 << 30;
/// The number of files and directories in all uploads of a deploy.
const MAX_ALL_FILES: usize = 5 * MAX_FILES;
/// The length of all paths and links of one upload, in bytes. Its manifest must fit into a message.
const MAX_PATHS: usize = 3 << 19;

/// The files by which the directories of databases are known.
const DATABASES: [&str; 12] = [
    "PG_VERSION",
    "ibdata1",
    "aria_log_control",
    "mysql.ibd",
    "WiredTiger",
    "dump.rdb",
    "appendonly.aof",
    "appendonlydir",
    "data.mdb",
    "MANIFEST-000001",
    "node.lock",
    "influxd.bolt",
];
const SQLITE: &[u8] = b"SQLite format 3\0";

/// The entries of a source, by their relative paths.
#[derive(Default)]
pub(super) struct Listing {
    /// The directory at which the paths start.
    root: PathBuf,
    entries: BTreeMap<String, Metadata>,
    has_database: bool,
    is_requested: bool,
    checkout: Checkout,
}

/// The properties that files have only because of the machine on which they were checked out.
#[derive(Clone, Copy, Default)]
pub(super) struct Checkout {
    /// The ID of the user.
    pub user: u32,
    /// The permissions that the user's files do not keep.
    pub umask: u32,
}

/// Lists all sources without reading their files, so that too many are refused quickly. A database is listed only if
/// `requested` has its source.
pub(super) fn list(
    sources: &[Source],
    requested: &[PathBuf],
    checkout: Checkout,
) -> Result<Vec<Listing>, String> {
    let (mut listings, mut bytes, mut count) = (Vec::new(), 0, 0);
    for source in sources {
        let refuse = |why: String| {
            source
                .place
                .problem(format!("{} {why}", source.name))
                .to_string()
        };
        let listing =
            Listing::of(source, requested.contains(&source.path), checkout).map_err(refuse)?;
        bytes += listing.entries.values().map(Metadata::len).sum::<u64>();
        count += listing.entries.len();
        if bytes > MAX_BYTES || count > MAX_ALL_FILES {
            return Err(refuse(too_much(&format!(
                "takes the deploy past {} GiB or {MAX_ALL_FILES} files",
                MAX_BYTES >> 30
            ))));
        }
        listings.push(listing);
    }
    Ok(listings)
}

fn too_much(why: &str) -> String {
    format!(
        "{why}, so nothing is uploaded; put the files into the image, or into a named volume with `swarmctl volume import`"
    )
}

impl Listing {
    fn of(source: &Source, is_requested: bool, checkout: Checkout) -> Result<Self, String> {
        let mut listing = Self {
            root: source.path.clone(),
            is_requested,
            checkout,
            ..Self::default()
        };
        let may_be_data = source.volume.is_some();
        match listing.walk(source) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && listing.entries.is_empty() => {
            }
            // The files of a database usually belong to its own user.
            Err(error)
                if error.kind() == io::ErrorKind::PermissionDenied
                    && may_be_data
                    && !is_requested =>
            {
                listing.has_database = true
            }
            Err(error) if error.kind() == io::ErrorKind::FileTooLarge => {
                return Err(too_much(&error.to_string()));
            }
            Err(error) => return Err(format!("cannot be read: {error}")),
            Ok(()) => {}
        }
        if listing.has_database && !is_requested {
            listing.entries.clear();
        }
        Ok(listing)
    }

    fn walk(&mut self, source: &Source) -> io::Result<()> {
        let top = fs::metadata(&source.path)?;
        let mut open = vec![(PathBuf::new(), top.clone())];
        if let (true, Some(name)) = (top.is_file(), source.path.file_name()) {
            self.root.pop();
            open = vec![(name.into(), top)];
            self.entries
                .insert(String::new(), fs::metadata(&self.root)?);
        }
        let mut length = 0;
        while let Some((relative, found)) = open.pop() {
            let path = self.root.join(&relative);
            let at = |error: io::Error| {
                io::Error::new(error.kind(), format!("{}: {error}", path.display()))
            };
            self.has_database |=
                source.volume.is_some() && is_database(&path, &found).map_err(at)?;
            if self.has_database && !self.is_requested {
                return Ok(());
            }
            if found.is_dir() && !source.hidden.contains(&relative) {
                for entry in fs::read_dir(&path).map_err(at)?.take(MAX_FILES + 1) {
                    let entry = entry.map_err(at)?;
                    let (name, found) = (
                        relative.join(entry.file_name()),
                        entry.metadata().map_err(at)?,
                    );
                    // A socket or a pipe has no content.
                    if entry.file_name() != ".git"
                        && (found.is_dir() || found.is_file() || found.is_symlink())
                    {
                        open.push((name, found));
                    }
                }
            }
            length += relative.as_os_str().len()
                + if found.is_symlink() {
                    found.len() as usize
                } else {
                    0
                };
            let name = relative
                .to_str()
                .ok_or_else(|| at(io::Error::other("its name is not UTF-8")))?;
            self.entries.insert(name.to_owned(), found);
            if self.entries.len() + open.len() > MAX_FILES || length > MAX_PATHS {
                return Err(io::Error::new(
                    io::ErrorKind::FileTooLarge,
                    format!("has more than {MAX_FILES} files, or very long paths"),
                ));
            }
        }
        Ok(())
    }

    /// Reads all files.
    pub fn scan(&self, stack: &str) -> io::Result<Scanned> {
        let Checkout { user, umask } = self.checkout;
        let mut manifest = UploadManifest {
            stack: stack.to_owned(),
            ..Default::default()
        };
        for (name, found) in &self.entries {
            let path = self.root.join(name);
            let content = match found {
                _ if found.is_dir() => DIRECTORY.to_owned(),
                _ if found.is_symlink() => format!("link:{}", fs::read_link(path)?.display()),
                _ => Measured::new(File::open(path)?, u64::MAX)
                    .finish()?
                    .to_string(),
            };
            // The umask and the user of a checkout must not replace tasks.
            let (mode, owner) = match found.uid() == user {
                true => (
                    found.mode() & 0o7757 & !if found.is_symlink() { 0 } else { umask },
                    String::new(),
                ),
                false => (
                    found.mode() & 0o7777,
                    format!("{}:{}", found.uid(), found.gid()),
                ),
            };
            manifest.files.insert(
                name.clone(),
                UploadedFile {
                    content,
                    mode,
                    owner,
                },
            );
        }
        Ok(Scanned {
            id: match self.entries.is_empty() {
                true => String::new(),
                false => Digest::of(&manifest.encode_to_vec()).to_string(),
            },
            has_content: self.entries.iter().any(|(name, found)| {
                !found.is_dir() && found.len() > 0 && !is_placeholder(Path::new(name))
            }),
            has_database: self.has_database,
            is_requested: self.is_requested,
            files: manifest.files,
        })
    }

    /// Returns a tar archive in a file without a name. The user's files belong to `writer` in it.
    ///
    /// # Errors
    /// Also fails if a file differs from `scanned`, because the ID of the upload stands for that content.
    pub fn pack(&self, scanned: &Scanned, writer: Option<Writer>) -> io::Result<File> {
        let mut archive = tar::Builder::new(BufWriter::new(tempfile::tempfile()?));
        for (name, found) in &self.entries {
            let (path, mut header) = (self.root.join(name), tar::Header::new_gnu());
            header.set_metadata_in_mode(found, tar::HeaderMode::Complete);
            header.set_mode(found.mode() & 0o7777);
            if found.uid() == self.checkout.user {
                header.set_mode(found.mode() & 0o7777 & !self.checkout.umask);
                header.set_uid(writer.map_or(found.uid(), |writer| writer.uid).into());
                header.set_gid(
                    writer
                        .and_then(|writer| writer.gid)
                        .unwrap_or(found.gid())
                        .into(),
                );
            }
            if found.is_dir() {
                archive.append_data(
                    &mut header,
                    if name.is_empty() { "." } else { name },
                    io::empty(),
                )?;
            } else if found.is_symlink() {
                archive.append_link(&mut header, name, fs::read_link(path)?)?;
            } else {
                let mut content = Measured::new(File::open(&path)?.take(found.len()), u64::MAX);
                archive.append_data(&mut header, name, &mut content)?;
                if content.digest().to_string() != scanned.files[name].content {
                    return Err(io::Error::other(format!(
                        "{} has changed during the deploy",
                        path.display()
                    )));
                }
            }
        }
        let mut file = archive.into_inner()?.into_inner()?;
        file.rewind()?;
        Ok(file)
    }
}

/// Whether a file exists only so that Git keeps its directory.
pub(super) fn is_placeholder(path: &Path) -> bool {
    [".gitkeep", ".gitignore", ".keep"]
        .iter()
        .any(|name| path.ends_with(name))
}

fn is_database(path: &Path, found: &Metadata) -> io::Result<bool> {
    if DATABASES.iter().any(|name| path.ends_with(name)) {
        return Ok(true);
    }
    // An SQLite file consists of whole pages.
    if !found.is_file() || found.len() == 0 || !found.len().is_multiple_of(512) {
        return Ok(false);
    }
    let mut start = [0; SQLITE.len()];
    File::open(path)?.read_exact(&mut start)?;
    Ok(start == SQLITE)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn source(path: &Path) -> Source {
        Source {
            path: path.to_owned(),
            name: "dir".to_owned(),
            is_file: false,
            is_absolute: false,
            volume: Some("dir".to_owned()),
            hidden: [PathBuf::from("hidden")].into(),
            place: Default::default(),
        }
    }

    fn scanned(path: &Path, is_requested: bool) -> Result<Scanned, String> {
        let listing = Listing::of(&source(path), is_requested, Checkout::default())?;
        let scanned = listing.scan("shop").unwrap();
        listing.pack(&scanned, None).unwrap();
        Ok(scanned)
    }

    #[test]
    fn the_umask_of_a_checkout_changes_nothing_and_the_writer_owns_the_files() {
        let upload = |umask: u32| {
            let dir = tempfile::tempdir().unwrap();
            fs::write(dir.path().join("my.cnf"), "1").unwrap();
            symlink("my.cnf", dir.path().join("link")).unwrap();
            for (name, mode) in [("my.cnf", 0o666), ("", 0o777)] {
                let mode = std::os::unix::fs::PermissionsExt::from_mode(mode & !umask);
                fs::set_permissions(dir.path().join(name), mode).unwrap();
            }
            let checkout = Checkout {
                user: dir.path().metadata().unwrap().uid(),
                umask: 0o022 - umask,
            };
            let listing = Listing::of(&source(dir.path()), false, checkout).unwrap();
            let scanned = listing.scan("shop").unwrap();
            let mut archive = tar::Archive::new(
                listing
                    .pack(
                        &scanned,
                        Some(Writer {
                            uid: 472,
                            gid: None,
                        }),
                    )
                    .unwrap(),
            );
            let last = archive.entries().unwrap().last().unwrap().unwrap();
            (
                scanned.id,
                last.header().mode().unwrap(),
                last.header().uid().unwrap(),
            )
        };
        assert_eq!(upload(0), (upload(0o022).0, 0o644, 472));
    }

    #[test]
    fn the_id_follows_the_content_and_not_the_times() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["empty", "hidden", ".git"] {
            fs::create_dir(dir.path().join(name)).unwrap();
        }
        symlink("/etc/shadow", dir.path().join("link")).unwrap();
        let write = |name: &str, text: &str| {
            fs::write(dir.path().join(name), text).unwrap();
            scanned(dir.path(), false).unwrap()
        };
        let first = write("a", "1");
        assert_eq!(
            Vec::from_iter(first.files.keys()),
            ["", "a", "empty", "hidden", "link"]
        );
        assert_eq!(first.files["link"].content, "link:/etc/shadow");
        assert_eq!(write("a", "1").id, first.id);
        assert_eq!(write("hidden/b", "1").id, first.id);
        assert_ne!(write("a", "2").id, first.id);
    }

    #[test]
    fn a_database_is_read_only_on_request() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(scanned(&dir.path().join("missing"), false).unwrap().id, "");
        fs::write(dir.path().join("app.db"), [SQLITE, &[0; 496]].concat()).unwrap();
        let [plain, requested] =
            [false, true].map(|is_requested| scanned(dir.path(), is_requested).unwrap());
        assert!(plain.has_database && plain.id.is_empty());
        assert!(requested.has_database && requested.files.contains_key("app.db"));
    }

    #[test]
    fn too_many_files_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        for number in 0..MAX_FILES {
            File::create(dir.path().join(number.to_string())).unwrap();
        }
        assert!(
            scanned(dir.path(), false)
                .unwrap_err()
                .contains("more than 20000 files")
        );
    }
}
