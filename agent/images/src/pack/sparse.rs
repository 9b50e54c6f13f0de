//! Packs files with holes, in the pax format 1.0 of GNU tar.

use std::{
    ffi::CString,
    fs::File,
    io::{self, Read as _, Seek as _, SeekFrom, Write},
    os::unix::ffi::OsStrExt as _,
    path::Path,
};

use rustix::fs::Stat;
use tar::{EntryType, Header};

use super::{Packer, fill, written};
use crate::{Error, tree};

const BLOCK: usize = 512;
/// The largest number of parts. Readers limit the map to a megabyte, so further holes are stored as zeros.
const MAX_PARTS: usize = 25_000;

/// Returns the offset and the length of each part with data, or `None` if the file has no holes. The position of the
/// file is its start afterwards.
pub(super) fn parts(mut file: &File, size: u64) -> io::Result<Option<Vec<(u64, u64)>>> {
    let (mut parts, mut at) = (Vec::new(), 0);
    while let Some((start, end)) = tree::next_data(file, at, size)? {
        at = if parts.len() < MAX_PARTS { end } else { size };
        parts.push((start, at - start));
    }
    file.rewind()?;
    if size == 0 || parts == [(0, size)] {
        return Ok(None);
    }
    // GNU tar takes the size of the file from its last part.
    parts.push((size, 0));
    Ok(Some(parts))
}

impl<W: Write> Packer<W> {
    pub(super) fn add_sparse(
        &mut self,
        path: &Path,
        stat: &Stat,
        attributes: &[(CString, Vec<u8>)],
        mut file: &File,
        parts: &[(u64, u64)],
    ) -> Result<(), Error> {
        let size = stat.st_size.to_string();
        let records = [
            ("GNU.sparse.major", &b"1"[..]),
            ("GNU.sparse.minor", b"0"),
            ("GNU.sparse.name", path.as_os_str().as_bytes()),
            ("GNU.sparse.realsize", size.as_bytes()),
        ];
        self.extend(stat, attributes, &records)?;
        let lines = parts
            .iter()
            .map(|(offset, length)| format!("{offset}\n{length}\n"));
        let mut map = format!("{}\n{}", parts.len(), lines.collect::<String>()).into_bytes();
        map.resize(map.len().next_multiple_of(BLOCK), 0);
        let stored = map.len() as u64 + parts.iter().map(|part| part.1).sum::<u64>();
        // GNU tar reads these records only before a POSIX header.
        let mut header = fill(Header::new_ustar(), EntryType::Regular, stat, stored);
        let out = self.archive.get_mut();
        let mut write = || {
            header.set_path(format!("GNUSparseFile.0/{}", stat.st_ino))?;
            header.set_cksum();
            out.write_all(header.as_bytes())?;
            out.write_all(&map)?;
            for &(offset, length) in parts {
                file.seek(SeekFrom::Start(offset))?;
                io::copy(&mut file.chain(io::repeat(0)).take(length), out)?;
            }
            out.write_all(&[0; BLOCK][..(stored.wrapping_neg() % BLOCK as u64) as usize])
        };
        write().map_err(written)
    }
}
