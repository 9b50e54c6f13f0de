//! The file of `swarmctl cluster export`: a tar archive that is written and read in one pass.
//!
//! ```text
//! skep-export.json/N        the version, the ID of the cluster, and the key of its backup
//! cluster.backup/N          the state of the cluster
//! blobs/DIGEST/N            the parts of pushed images
//! dumps/SERVICE/N           the output of a dump command
//! checksums/SERVICE/N       its digest, unless the command has failed
//! volumes/NAME.tar/N        the archives of volumes
//! directories/PATH.tar/N    the archives of host directories
//! complete/N                the end
//! ```
//!
//! A tar header needs the size of its file, so each item is a directory with numbered parts. `tar -xO` joins them.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::{self, Read, Write},
    path::Path,
};

use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use serde::{Deserialize, Serialize};
use skep_model::volume::directory::is_directory;
use tokio::sync::mpsc;
use tonic::Status;

use crate::{Error, Io};

/// The largest part in bytes.
const PART: usize = 8 << 20;
/// The largest number of bytes in a request.
const CHUNK: usize = 256 << 10;

/// The version of an archive with dumps or host directories.
pub(crate) const VERSION: u32 = 2;
/// The version of any other archive, which earlier releases can restore.
pub(crate) const VOLUMES_ONLY: u32 = 1;

/// The first item.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Head {
    pub version: u32,
    pub cluster_id: String,
    pub key: String,
    /// The Unix times of the volumes that come from a standby, by their names.
    #[serde(default)]
    pub older: BTreeMap<String, i64>,
}

/// The name of an item. They come in this order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Item {
    Head,
    State,
    /// Has the digest.
    Blob(String),
    /// Has the name of the service.
    Dump(String),
    /// Has the name of the service whose dump it follows.
    Checksum(String),
    /// Has the name of a volume, or the path of a host directory.
    Volume(String),
    End,
}

impl Item {
    fn path(&self) -> String {
        match self {
            Self::Head => "skep-export.json".to_owned(),
            Self::State => "cluster.backup".to_owned(),
            Self::Blob(digest) => format!("blobs/{digest}"),
            Self::Dump(service) => format!("dumps/{service}"),
            Self::Checksum(service) => format!("checksums/{service}"),
            Self::Volume(path) if is_directory(path) => format!("directories{path}.tar"),
            Self::Volume(name) => format!("volumes/{name}.tar"),
            Self::End => "complete".to_owned(),
        }
    }

    fn of(path: &str) -> Option<Self> {
        let mut plain = [Self::Head, Self::State, Self::End].into_iter();
        Some(match path.split_once('/') {
            None => plain.find(|item| item.path() == path)?,
            Some(("blobs", digest)) => Self::Blob(digest.to_owned()),
            Some(("dumps", service)) => Self::Dump(service.to_owned()),
            Some(("checksums", service)) => Self::Checksum(service.to_owned()),
            Some(("volumes", file)) => Self::Volume(file.strip_suffix(".tar")?.to_owned()),
            Some(("directories", file)) => Self::Volume(format!("/{}", file.strip_suffix(".tar")?)),
            Some(_) => return None,
        })
    }
}

/// Writes an export.
pub(crate) struct Writer<W: Write> {
    archive: tar::Builder<W>,
    item: Item,
    number: u64,
    part: Vec<u8>,
}

impl<W: Write> Writer<W> {
    pub fn new(out: W, head: &Head) -> io::Result<Self> {
        let (archive, part) = (tar::Builder::new(out), serde_json::to_vec(head)?);
        Ok(Self {
            archive,
            item: Item::Head,
            number: 0,
            part,
        })
    }

    /// Ends the present item.
    pub fn begin(&mut self, item: Item) -> io::Result<()> {
        self.end_part()?;
        (self.item, self.number) = (item, 0);
        Ok(())
    }

    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        for bytes in bytes.chunks(PART) {
            if self.part.len() + bytes.len() > PART {
                self.end_part()?;
            }
            self.part.extend_from_slice(bytes);
        }
        Ok(())
    }

    fn end_part(&mut self) -> io::Result<()> {
        let mut header = tar::Header::new_gnu();
        header.set_mode(0o600);
        header.set_size(self.part.len() as u64);
        let path = format!("{}/{:08}", self.item.path(), self.number);
        self.archive.append_data(&mut header, path, &*self.part)?;
        self.part.clear();
        self.number += 1;
        Ok(())
    }

    pub fn finish(mut self) -> io::Result<()> {
        self.begin(Item::End)?;
        self.end_part()?;
        self.archive.into_inner()?.flush()
    }
}

/// Reads an export.
pub(crate) struct Reader {
    parts: mpsc::Receiver<io::Result<(Item, Vec<u8>)>>,
    item: Option<Item>,
    /// The first part of the next item, or an unread one of this.
    ahead: Option<(Item, Vec<u8>)>,
}

fn damaged(why: impl std::fmt::Display) -> Error {
    Error::Input(format!(
        "this is not a complete archive from `swarmctl cluster export`: {why}"
    ))
}

impl Reader {
    /// Opens a file, or the standard input for `-`.
    pub fn open(io: &mut Io, path: &Path) -> Result<Self, Error> {
        if path != Path::new("-") {
            let file = File::open(path).map(Self::new);
            return file.map_err(|error| Error::Input(format!("{}: {error}", path.display())));
        }
        io.input.take().map(Self::new).ok_or_else(|| {
            Error::Usage(
                "there is no archive on standard input; give the file from `swarmctl cluster export`, or redirect the input"
                    .to_owned(),
            )
        })
    }

    pub fn new(input: impl Read + Send + 'static) -> Self {
        let (sender, parts) = mpsc::channel(1);
        // Unlike a blocking task, a thread that waits for input does not delay the end of the program.
        std::thread::spawn(move || {
            let mut archive = tar::Archive::new(input);
            let fed = archive.entries().and_then(|mut entries| {
                entries.try_for_each(|entry| {
                    sender
                        .blocking_send(Ok(read_part(entry?)?))
                        .map_err(|_| io::ErrorKind::BrokenPipe.into())
                })
            });
            if let Err(error) = fed {
                let _ = sender.blocking_send(Err(error));
            }
        });
        Self {
            parts,
            item: None,
            ahead: None,
        }
    }

    /// Skips the remainder of the present item, and returns the next one.
    pub async fn next(&mut self) -> Result<Item, Error> {
        while self.part().await?.is_some() {}
        self.item = self.ahead.as_ref().map(|(item, _)| item.clone());
        self.item.clone().ok_or_else(|| damaged("it is truncated"))
    }

    /// Returns the next part of the present item.
    pub async fn part(&mut self) -> Result<Option<Vec<u8>>, Error> {
        if self.ahead.is_none() {
            let received = self
                .parts
                .recv()
                .await
                .ok_or_else(|| damaged("it is truncated"))?;
            self.ahead = Some(received.map_err(|error| match self.item {
                // The error would quote binary data.
                None => {
                    damaged("it is damaged, or it is compressed and must be decompressed first")
                }
                Some(_) => damaged(error),
            })?);
        }
        let own = self
            .ahead
            .take_if(|(item, _)| Some(&*item) == self.item.as_ref());
        Ok(own.map(|(_, bytes)| bytes))
    }

    /// Returns the checksum of the dump whose parts were read. It is empty if the dump has none.
    pub async fn checksum(&mut self) -> Result<Vec<u8>, Error> {
        if !matches!(self.ahead, Some((Item::Checksum(_), _))) {
            return Ok(Vec::new());
        }
        self.next().await?;
        Ok(self.part().await?.unwrap_or_default())
    }

    /// Sends the present item in a call. The inner error is that of the cluster.
    pub async fn send<T: Send + 'static>(
        &mut self,
        first: T,
        request: impl Fn(Vec<u8>) -> T,
        call: impl AsyncFnOnce(BoxStream<'static, T>) -> Result<(), Status>,
    ) -> Result<Result<(), Status>, Error> {
        let (sender, mut unread) = mpsc::channel(2);
        let requests =
            stream::iter([first]).chain(stream::poll_fn(move |context| unread.poll_recv(context)));
        let feed = async {
            let sender = sender;
            while let Some(part) = self.part().await? {
                for chunk in part.chunks(CHUNK) {
                    // The call has the reason.
                    let _ = sender.send(request(chunk.to_vec())).await;
                }
            }
            Ok::<(), Error>(())
        };
        let (result, ()) = tokio::try_join!(async { Ok(call(requests.boxed()).await) }, feed)?;
        Ok(result)
    }

    /// Reads the first item.
    pub async fn head(&mut self) -> Result<Head, Error> {
        let is_head = self.next().await? == Item::Head;
        let bytes = self.part().await?.filter(|_| is_head).unwrap_or_default();
        // The parser's error could quote the key.
        let head: Head =
            serde_json::from_slice(&bytes).map_err(|_| damaged("it begins with something else"))?;
        match head.version > VERSION {
            true => Err(Error::Input(
                "a newer version has written this export; restore it with that version".to_owned(),
            )),
            false => Ok(head),
        }
    }
}

/// Passes the parts of one volume's archive to `send`. That archive has a checksum of its own. Blocks.
pub(crate) fn extract_volume(
    input: impl Read,
    name: &str,
    mut send: impl FnMut(&mut dyn Read) -> io::Result<()>,
) -> io::Result<()> {
    let mut names = BTreeSet::new();
    for entry in tar::Archive::new(input).entries()? {
        match entry.and_then(read_part) {
            Ok((Item::Volume(found), part)) => {
                if found == name {
                    send(&mut &*part)?;
                }
                names.insert(found);
            }
            Ok(_) => {}
            // The damage may be after the volume.
            Err(_) if names.contains(name) => break,
            Err(error) => return Err(error),
        }
    }
    match names.contains(name) {
        true => Ok(()),
        false => Err(io::Error::other(format!(
            "this export of a cluster has no volume {name}; restore a dump with `swarmctl restore`, or choose a volume with --from: {:.1000}",
            Vec::from_iter(names).join(", ")
        ))),
    }
}

fn read_part(mut entry: tar::Entry<'_, impl Read>) -> io::Result<(Item, Vec<u8>)> {
    let path = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
    let item = path.rsplit_once('/').and_then(|(item, _)| Item::of(item));
    let item = item.filter(|_| entry.size() <= PART as u64);
    let item = item.ok_or_else(|| io::Error::other(format!("it has the file {path:.100?}")))?;
    let mut bytes = vec![0; entry.size() as usize];
    entry.read_exact(&mut bytes).map(|()| (item, bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(version: u32) -> (Vec<u8>, Vec<u8>) {
        let (mut file, content) = (
            Vec::new(),
            Vec::from_iter((0..PART + 5).map(|index| (index % 251) as u8)),
        );
        let head = Head {
            version,
            cluster_id: "ours".into(),
            key: "key".into(),
            ..Head::default()
        };
        let mut writer = Writer::new(&mut file, &head).unwrap();
        for item in [Item::State, Item::Volume("n".repeat(255))] {
            writer.begin(item).unwrap();
            writer.write(&content).unwrap();
        }
        writer.finish().unwrap();
        (file, content)
    }

    async fn read(file: &[u8]) -> Result<Vec<u8>, Error> {
        let (mut reader, mut content) = (Reader::new(io::Cursor::new(file.to_vec())), Vec::new());
        assert_eq!(reader.head().await?.cluster_id, "ours");
        assert_eq!(reader.next().await?, Item::State);
        assert_eq!(reader.next().await?, Item::Volume("n".repeat(255)));
        while let Some(part) = reader.part().await? {
            content.extend(part);
        }
        assert_eq!(reader.next().await?, Item::End);
        Ok(content)
    }

    #[test]
    fn each_item_is_found_by_its_path() {
        let name = || "shop_db".to_owned();
        for item in [
            Item::End,
            Item::Dump(name()),
            Item::Checksum(name()),
            Item::Volume(name()),
            Item::Volume("/opt/db.tar/a b".into()),
        ] {
            assert_eq!(Item::of(&item.path()), Some(item));
        }
    }

    #[tokio::test]
    async fn items_are_read_or_skipped_and_a_cut_or_foreign_file_is_refused() {
        let (file, content) = sample(VERSION);
        assert!(read(&file).await.unwrap() == content);
        for damaged in [
            &file[..file.len() - 3 * 512],
            &file[..file.len() / 2],
            &file[1024..],
            b"no archive",
            b"",
        ] {
            let error = read(damaged).await.unwrap_err().to_string();
            assert!(error.contains("not a complete archive"), "{error}");
        }
        assert!(
            read(&sample(VERSION + 1).0)
                .await
                .unwrap_err()
                .to_string()
                .contains("newer version")
        );
    }
}
