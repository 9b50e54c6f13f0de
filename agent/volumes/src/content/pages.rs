//! The hashes by which a sender finds the changed parts of a file, and their way back from a standby.

use std::{
    collections::HashMap,
    fs::File,
    io::{self, Read, Write},
    ops::Range,
    os::unix::fs::FileExt as _,
    path::Path,
};

use skep_host::{
    tree,
    walk::{Event, Walk},
};

use super::record::{PIECE, Record, Step, hash, unexpected};

/// The unit in which the changes for a standby are found, in bytes. It is the page of most databases.
pub(super) const PAGE: u64 = 8 << 10;
/// The number of pages whose hashes are stored together. Holes need no blocks.
const PAGES: u64 = 16;

/// The hashes of the pages of a file, in their order.
#[derive(Debug, Default)]
pub(super) struct Pages(Vec<Block>);

#[derive(Debug)]
struct Block {
    number: u64,
    /// The lower halves of the hashes, or 0. They suffice, because each is compared with only one page.
    hashes: [u64; PAGES as usize],
}

impl Pages {
    /// Whether the page with this number had this hash.
    pub fn has(&self, page: u64, hash: u128) -> bool {
        let found = self
            .0
            .binary_search_by_key(&(page / PAGES), |block| block.number);
        let stored = found.map_or(0, |index| self.0[index].hashes[(page % PAGES) as usize]);
        stored != 0 && stored == hash as u64
    }

    /// Adds a page after all earlier ones.
    pub fn push(&mut self, page: u64, hash: u128) {
        let number = page / PAGES;
        if self.0.last().is_none_or(|block| block.number != number) {
            let hashes = Default::default();
            self.0.push(Block { number, hashes });
        }
        if let Some(block) = self.0.last_mut() {
            block.hashes[(page % PAGES) as usize] = hash as u64;
        }
    }

    pub fn shrunk(mut self) -> Self {
        self.0.shrink_to_fit();
        self
    }
}

/// Identifies a file whose copy can be patched. One with several names also needs the same `inode`, because its copy
/// has them too.
pub(super) fn key(path: &Path, inode: Option<u64>) -> u128 {
    hash(inode.unwrap_or(0), path.as_os_str().as_encoded_bytes())
}

/// Calls `visit` with the offset and the bytes of each page in a range. `buffer` has the size of a [`PIECE`].
pub(super) fn each_page(
    file: &File,
    range: Range<u64>,
    page: u64,
    buffer: &mut [u8],
    mut visit: impl FnMut(u64, &[u8]) -> io::Result<()>,
) -> io::Result<()> {
    let mut offset = range.start;
    while offset < range.end {
        let read = &mut buffer[..(PIECE - offset % PIECE).min(range.end - offset) as usize];
        file.read_exact_at(read, offset)?;
        let mut rest = &*read;
        while !rest.is_empty() {
            let bytes;
            (bytes, rest) = rest.split_at(rest.len().min((page - offset % page) as usize));
            visit(offset, bytes)?;
            offset += bytes.len() as u64;
        }
    }
    Ok(())
}

/// Writes the hashes of a standby's copy, for a [`Sender`](super::Sender) that has lost its own.
///
/// # Errors
/// Fails if a file cannot be read, or `out` cannot be written.
pub fn describe(directory: &Path, mut out: impl Write) -> io::Result<()> {
    let mut buffer = vec![0; PIECE as usize];
    Walk::open(directory)?.visit(|entry| {
        if entry.event == Event::File
            && let Some((file, stat)) = tree::open_file(&entry.dir, &entry.name)?
            && stat.st_nlink == 1
        {
            let size = u64::try_from(stat.st_size).unwrap_or(0);
            describe_file(&file, size, key(&entry.path, None), &mut buffer, &mut out)?;
        }
        Ok(())
    })?;
    Record::new(Step::Leave, b"").write(&mut out)
}

fn describe_file(
    file: &File,
    size: u64,
    key: u128,
    buffer: &mut [u8],
    out: &mut impl Write,
) -> io::Result<()> {
    let (mut pages, mut offset) = (Pages::default(), 0);
    while let Some((start, end)) = tree::next_data(file, offset, size)? {
        let read = each_page(file, start..end, PAGE, buffer, |offset, bytes| {
            pages.push(offset / PAGE, hash(offset, bytes));
            Ok(())
        });
        // Without hashes, the sender replaces the unreadable file.
        if read.is_err() {
            return Ok(());
        }
        offset = end;
    }
    for Block { number, hashes } in pages.0 {
        let record = Record {
            offset: number,
            hash: hashes.map(u64::to_le_bytes).concat(),
            ..Record::new(Step::Known, b"")
        };
        record.write(out)?;
    }
    Record::new(Step::Close, &key.to_le_bytes()).write(out)
}

/// Reads the output of [`describe`]. Returns the pages of each file by its [`key`].
pub(super) fn read(mut input: impl Read) -> io::Result<HashMap<u128, Pages>> {
    let (mut files, mut pages) = (HashMap::new(), Pages::default());
    loop {
        match Record::read(&mut input)? {
            (Step::Leave, _) => return Ok(files),
            (Step::Close, record) => {
                let key = record.name.try_into().map_err(|_| unexpected())?;
                files.insert(
                    u128::from_le_bytes(key),
                    std::mem::take(&mut pages).shrunk(),
                );
            }
            (Step::Known, record)
                if pages
                    .0
                    .last()
                    .is_none_or(|last| last.number < record.offset) =>
            {
                let hashes = record
                    .hash
                    .as_chunks()
                    .0
                    .try_into()
                    .map_err(|_| unexpected())?;
                pages.0.push(Block {
                    number: record.offset,
                    hashes: <[[u8; 8]; PAGES as usize]>::map(hashes, u64::from_le_bytes),
                });
            }
            _ => return Err(unexpected()),
        }
    }
}
