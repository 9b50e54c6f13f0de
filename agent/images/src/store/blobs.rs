//! The packed content of the images that a cluster stores itself. Repacking a layer would change its digest, so a node
//! that passes an image on keeps this form too.

use std::{
    collections::HashSet,
    fs::{self, File},
    io::{self, Cursor, Read, Write},
    path::PathBuf,
    sync::Arc,
    time::{Duration, SystemTime},
};

use super::{Cancelled, Store, check_space};
use crate::{
    Error, ImageConfig, Limits,
    compression::decompress,
    digest::{Digest, Measured},
    error::invalid,
    manifest::parse_config,
    source::{Found, Source},
};

/// The time for which a blob that nobody needs stays after its last use. A push or a task may be about to need it.
const GRACE: Duration = Duration::from_secs(600);

/// A directory with files that are named after their digests. All methods block.
#[derive(Clone, Debug)]
pub struct Blobs(PathBuf);

impl Blobs {
    /// Uses a directory, which the first blob creates.
    pub fn new(directory: PathBuf) -> Self {
        Self(directory)
    }

    fn path(&self, digest: &str) -> Result<PathBuf, Error> {
        Ok(self.0.join(Digest::parse(digest)?.hex()))
    }

    /// Opens a blob without checking it.
    ///
    /// # Errors
    /// If it is missing.
    pub fn open(&self, digest: &str) -> Result<File, Error> {
        let opened = File::open(self.path(digest)?);
        opened.map_err(|error| Error::io(format!("cannot read the blob {digest}"), error))
    }

    /// Whether a blob is here. That counts as a use.
    pub fn has(&self, digest: &str, size: u64) -> bool {
        self.open(digest).is_ok_and(|file| {
            let _ = file.set_modified(SystemTime::now());
            file.metadata().is_ok_and(|it| it.len() == size)
        })
    }

    /// Returns a file without a name on the disk of the blobs.
    ///
    /// # Errors
    /// If the directory cannot be written.
    pub fn scratch(&self) -> Result<File, Error> {
        let created = skep_files::create_dir(&self.0).and_then(|()| tempfile::tempfile_in(&self.0));
        created.map_err(|error| Error::io(format!("cannot write to {}", self.0.display()), error))
    }

    /// Stores a blob durably.
    ///
    /// # Errors
    /// Also if `content` has another size or digest. Nothing is stored then.
    pub fn put(&self, digest: &str, size: u64, content: impl Read) -> Result<(), Error> {
        let failed = |error| Error::io(format!("cannot store the blob {digest}"), error);
        let path = self.path(digest)?;
        skep_files::create_dir(&self.0).map_err(failed)?;
        check_space(&self.0, size)?;
        let mut file = tempfile::NamedTempFile::new_in(&self.0).map_err(failed)?;
        let mut content = io::BufReader::with_capacity(256 << 10, Measured::new(content, size));
        let count = io::copy(&mut content, &mut file).map_err(failed)?;
        if count != size || content.into_inner().digest().to_string() != digest {
            return Err(invalid!(
                "the content of the blob {digest} does not match that digest"
            ));
        }
        file.as_file().sync_all().map_err(failed)?;
        file.persist(path).map_err(|it| failed(it.error))?;
        // The directory itself may be new.
        self.0
            .ancestors()
            .take(2)
            .try_for_each(skep_files::sync_dir)
            .map_err(failed)
    }

    /// Like [`Self::put`], for content that was compressed for its way. A blob that was compressed before stays so.
    ///
    /// # Errors
    /// Those of [`Self::put`].
    pub fn put_compressed(
        &self,
        digest: &str,
        size: u64,
        content: impl Read + Send,
    ) -> Result<(), Error> {
        self.put(digest, size, decompress(content)?)
    }

    /// Writes a blob to `out`.
    ///
    /// # Errors
    /// Also if it is damaged. It is deleted then, so that a good copy can replace it.
    pub fn get(&self, digest: &str, out: &mut impl Write) -> Result<(), Error> {
        let failed = |error| Error::io(format!("cannot read the blob {digest}"), error);
        let content = Measured::new(self.open(digest)?, u64::MAX);
        let mut content = io::BufReader::with_capacity(256 << 10, content);
        io::copy(&mut content, out).map_err(failed)?;
        if content.into_inner().digest().to_string() == digest {
            return Ok(());
        }
        fs::remove_file(self.path(digest)?).map_err(failed)?;
        Err(invalid!("the blob {digest} was damaged on the disk"))
    }

    /// Returns the configuration of the image with this ID.
    ///
    /// # Errors
    /// If it is missing or damaged.
    pub fn config(&self, id: &str) -> Result<ImageConfig, Error> {
        let bytes = Source::Directory(self.0.clone()).document(Digest::parse(id)?.hex())?;
        Ok(parse_config(&bytes, &Limits::default())?.0)
    }

    /// Returns the digest and the size of each blob.
    pub fn list(&self) -> Vec<(String, u64)> {
        let entries = fs::read_dir(&self.0).into_iter().flatten().flatten();
        let blobs = entries.filter_map(|entry| {
            let digest = format!("sha256:{}", entry.file_name().to_str()?);
            self.path(&digest).ok()?;
            Some((digest, entry.metadata().ok()?.len()))
        });
        blobs.collect()
    }

    /// Deletes all other blobs and the remains of interrupted transfers, unless they were used recently.
    ///
    /// # Errors
    /// If the directory cannot be read or changed.
    pub fn retain<'a>(&self, digests: impl Iterator<Item = &'a str>) -> Result<(), Error> {
        let kept: HashSet<_> = digests.map(|it| self.path(it)).collect::<Result<_, _>>()?;
        let delete = |entry: io::Result<fs::DirEntry>| {
            let entry = entry?;
            let age = entry.metadata()?.modified()?.elapsed().unwrap_or_default();
            match age > GRACE && !kept.contains(&entry.path()) {
                true => fs::remove_file(entry.path()),
                false => Ok(()),
            }
        };
        match fs::read_dir(&self.0).and_then(|mut entries| entries.try_for_each(delete)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(Error::io(
                format!("cannot clean {}", self.0.display()),
                error,
            )),
            _ => Ok(()),
        }
    }

    /// Returns an archive for `docker load`. `digests` are the configuration, and then the layers.
    ///
    /// # Errors
    /// If a blob is missing, or the configuration is damaged.
    pub fn archive(&self, name: &str, digests: &[String]) -> Result<Box<dyn Read + Send>, Error> {
        let failed = |error| Error::io("cannot pack the image", error);
        let entry = |name: &str, size: u64, content: Box<dyn Read + Send>| {
            let mut header = tar::Header::new_ustar();
            header.set_path(name).map_err(failed)?;
            header.set_size(size);
            header.set_mode(0o600);
            header.set_cksum();
            let padding = io::repeat(0).take(size.wrapping_neg() % 512);
            Ok::<_, Error>(
                Cursor::new(*header.as_bytes())
                    .chain(content)
                    .chain(padding),
            )
        };
        let files = file_names(digests)?;
        // An engine checks the layers, but it would take a damaged configuration for another image.
        self.get(&digests[0], &mut io::sink())?;
        let manifest =
            serde_json::json!([{ "Config": files[0], "RepoTags": [name], "Layers": files[1..] }]);
        let manifest = manifest.to_string().into_bytes();
        let first = entry(
            "manifest.json",
            manifest.len() as u64,
            Box::new(Cursor::new(manifest)),
        );
        let (mut all, mut seen): (Box<dyn Read + Send>, _) = (Box::new(first?), HashSet::new());
        for (digest, name) in digests.iter().zip(&files).filter(|it| seen.insert(it.0)) {
            let file = self.open(digest)?;
            let size = file.metadata().map_err(failed)?.len();
            all = Box::new(all.chain(entry(name, size, Box::new(file))?));
        }
        Ok(Box::new(all.chain(io::repeat(0).take(1024))))
    }
}

/// Returns at least one name.
fn file_names(digests: &[String]) -> Result<Vec<String>, Error> {
    if digests.is_empty() {
        return Err(invalid!("the image has no configuration"));
    }
    let name = |it: &String| Ok(Digest::parse(it)?.hex().to_owned());
    digests.iter().map(name).collect()
}

impl Store {
    /// Unpacks an image from blobs. `digests` are the configuration, and then the layers.
    pub async fn add(&self, blobs: &Blobs, name: &str, digests: &[String]) -> Result<(), Error> {
        let (source, mut files) = (Source::Directory(blobs.0.clone()), file_names(digests)?);
        let (cancelled, names) = (Cancelled::default(), vec![name.to_owned()]);
        let flag = Arc::clone(&cancelled.0);
        self.run(move |store| {
            let id = files.remove(0);
            let found = Found {
                config: source.document(&id)?,
                layers: files,
                names,
                digests: [].into(),
            };
            if Digest::of(&found.config).hex() != id {
                return Err(invalid!(
                    "the image configuration does not match its digest"
                ));
            }
            store.make_room(0)?;
            // Like a pulled image, it can be fetched again.
            store.add_found(&source, found, true, &flag)
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::digest;

    #[test]
    fn only_content_with_its_digest_is_stored_and_passed_on() {
        let dir = tempfile::tempdir().unwrap();
        let (blobs, name) = (Blobs::new(dir.path().join("blobs")), digest(b"honey"));
        for wrong in [&b"money"[..], b"hone", b"honeys"] {
            blobs.put(&name, 5, wrong).unwrap_err();
            assert_eq!(fs::read_dir(&blobs.0).unwrap().count(), 0);
        }
        blobs.put("sha256:../x", 5, &b"honey"[..]).unwrap_err();
        blobs.put(&name, 5, &b"honey"[..]).unwrap();
        let mut read = Vec::new();
        blobs.get(&name, &mut read).unwrap();
        assert_eq!(read, b"honey");

        fs::write(blobs.path(&name).unwrap(), "money").unwrap();
        blobs.get(&name, &mut read).unwrap_err();
        assert!(!blobs.has(&name, 5));

        fs::write(blobs.path(&name).unwrap(), "money").unwrap();
        assert!(blobs.archive("app:1", &[name]).is_err());
    }

    #[test]
    fn only_the_compression_of_the_way_is_removed_and_the_size_limits_it() {
        let gzip = |content: &[u8]| {
            let mut packed = flate2::write::GzEncoder::new(Vec::new(), Default::default());
            packed.write_all(content).unwrap();
            packed.finish().unwrap()
        };
        let dir = tempfile::tempdir().unwrap();
        let (blobs, layer) = (Blobs::new(dir.path().to_owned()), gzip(b"honey"));
        let (name, size) = (digest(&layer), layer.len() as u64);
        let longer = gzip(&[&layer[..], &[0; 1 << 20]].concat());
        for wrong in [&longer[..], &gzip(&layer)[..20]] {
            blobs.put_compressed(&name, size, wrong).unwrap_err();
            assert!(blobs.list().is_empty());
        }
        blobs
            .put_compressed(&name, size, &gzip(&layer)[..])
            .unwrap();
        assert_eq!(fs::read(blobs.path(&name).unwrap()).unwrap(), layer);
    }

    #[test]
    fn a_blob_is_deleted_when_it_is_neither_needed_nor_recent() {
        let dir = tempfile::tempdir().unwrap();
        let blobs = Blobs::new(dir.path().to_owned());
        let names = [(b"a", GRACE * 2), (b"b", GRACE * 2), (b"c", GRACE / 2)].map(|(data, age)| {
            let name = digest(data);
            blobs.put(&name, 1, &data[..]).unwrap();
            let file = blobs.open(&name).unwrap();
            file.set_modified(SystemTime::now() - age).unwrap();
            name
        });
        blobs.retain([&*names[0]].into_iter()).unwrap();
        assert_eq!(names.map(|it| blobs.has(&it, 1)), [true, false, true]);
    }
}
