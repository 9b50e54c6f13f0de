//! Writes and unpacks the tar archives of volumes.

use std::{
    fs::File,
    io::{self, Read, Write},
    os::fd::OwnedFd,
    path::Path,
};

use skep_archives::error::invalid;
use skep_images::{Error, pack_volume, unpack_volume};
use skep_model::volume::CLUSTER_EXPORT;

use crate::description::Description;

/// The start of a block after the end of an archive. Its checksum follows, because tar has none for the content of
/// files. Other programs ignore the block.
const TRAILER: &[u8] = b"skep crc32 ";
/// The content of the first header in our archives. It shows that an archive without the trailer is not complete.
const MARK: &[u8] = b"34 comment=ends with a skep crc32\n";
/// The starts of gzip, zstd, xz and bzip2.
const COMPRESSED: [&[u8]; 4] = [b"\x1f\x8b", b"\x28\xb5\x2f\xfd", b"\xfd7zXZ\0", b"BZh91AY"];
pub(super) const BLOCK: usize = 512;
/// The largest number of bytes after the end of an archive. `tar` fills its last record with zeros.
const MAX_PADDING: u64 = 16 << 20;

/// A stream that has the checksum of the bytes that have passed it.
struct Summed<T>(T, crc32fast::Hasher);

impl<T> Summed<T> {
    fn trailer(&self) -> Vec<u8> {
        let mut block = [
            TRAILER,
            format!("{:08x}\n", self.1.clone().finalize()).as_bytes(),
        ]
        .concat();
        block.resize(BLOCK, 0);
        block
    }
}

impl<W: Write> Write for Summed<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0
            .write(bytes)
            .inspect(|count| self.1.update(&bytes[..*count]))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

impl<R: Read> Read for Summed<R> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let count = self.0.read(bytes)?;
        self.1.update(&bytes[..count]);
        Ok(count)
    }
}

fn open(directory: &Path) -> Result<OwnedFd, Error> {
    let opened = File::open(directory).map(OwnedFd::from);
    opened.map_err(|error| Error::io(format!("cannot open {}", directory.display()), error))
}

/// Returns the first two blocks of our archives.
fn head() -> Vec<u8> {
    let mut header = tar::Header::new_ustar();
    header.as_old_mut().name[..17].copy_from_slice(b"pax_global_header");
    header.set_entry_type(tar::EntryType::XGlobalHeader);
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    header.set_size(MARK.len() as u64);
    header.set_cksum();
    let mut blocks = [header.as_bytes(), MARK].concat();
    blocks.resize(2 * BLOCK, 0);
    blocks
}

fn read_up_to(archive: impl Read, limit: u64) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::new();
    let read = archive.take(limit).read_to_end(&mut bytes);
    read.map_err(|error| invalid!("the archive is damaged: {error}"))?;
    Ok(bytes)
}

/// Writes a directory as a tar archive, followed by its description.
///
/// # Errors
/// Fails if a file cannot be read, or `out` cannot be written.
pub fn export(directory: &Path, description: &Description, out: impl Write) -> Result<(), Error> {
    let mut out = Summed(out, crc32fast::Hasher::new());
    let unwritten = |error| Error::io("cannot be written", error);
    out.write_all(&head()).map_err(unwritten)?;
    pack_volume(open(directory)?, &mut out)?;
    let mut end = out.trailer();
    description.send(&mut end).map_err(unwritten)?;
    end.resize(end.len().next_multiple_of(BLOCK), 0);
    out.0.write_all(&end).map_err(unwritten)
}

/// Unpacks a tar archive into an empty directory, durably. Returns its description.
///
/// # Errors
/// [`Error::Invalid`] if the archive is damaged or incomplete, or has a path that leads out of the directory.
pub fn import(directory: &Path, mut archive: impl Read) -> Result<Description, Error> {
    let start = read_up_to(&mut archive, 2 * BLOCK as u64)?;
    if COMPRESSED.iter().any(|it| start.starts_with(it)) {
        return Err(invalid!(
            "the archive is compressed; unpack it into a pipe, for example with zcat"
        ));
    }
    if start.starts_with(CLUSTER_EXPORT.as_bytes()) {
        return Err(invalid!(
            "the archive is an export of a whole cluster; upgrade swarmctl, whose `volume import` then takes one volume from it"
        ));
    }
    if start.iter().all(|byte| *byte == 0) {
        return Err(invalid!("the archive is damaged, or has no entries"));
    }

    // A directory that was opened before the writes also reports their errors.
    let root = open(directory)?;
    let mut archive = Summed(start.chain(archive), crc32fast::Hasher::new());
    unpack_volume(&mut archive, open(directory)?)?;
    let (trailer, rest) = (archive.trailer(), read_up_to(archive, MAX_PADDING)?);
    // A range that a crash has filled with zeros looks like the end.
    let is_whole = match start == head() {
        true => rest.starts_with(&trailer),
        false => rest.len() < MAX_PADDING as usize && rest.iter().all(|byte| *byte == 0),
    };
    if !is_whole {
        return Err(invalid!(
            "the archive is damaged: its checksum is wrong or missing, or data follows its end"
        ));
    }
    rustix::fs::syncfs(root)
        .map_err(|error| Error::io("cannot write the files to the disk", error))?;
    Description::receive(rest.get(BLOCK..).unwrap_or_default())
        .map_err(|error| invalid!("the archive is damaged: {error}"))
}
