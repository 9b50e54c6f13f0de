//! Reads untrusted tar archives. Headers are limited in size, so that an archive cannot exhaust the memory.

use std::io::{self, Read};

use tar::{EntryType, Header};

use crate::{Error, error::invalid};

/// The size of a header and the unit of all sizes in an archive.
const BLOCK: usize = 512;
/// The largest extension of a header, such as a long name or extended attributes. Go refuses larger ones too.
const MAX_EXTENSION: u64 = 1 << 20;
/// The longest path. It is the limit of the kernel.
const MAX_PATH: usize = 4096;

/// An entry of an archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) path: Vec<u8>,
    /// The target of a link.
    pub(crate) link: Vec<u8>,
    pub(crate) kind: EntryType,
    /// The number of bytes that follow. 0 for everything but regular files.
    pub(crate) size: u64,
    pub(crate) mode: u32,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    /// The time of the last change: seconds and nanoseconds.
    pub(crate) changed: (i64, i64),
    pub(crate) attributes: Vec<(Vec<u8>, Vec<u8>)>,
    /// The major and minor number of a device.
    pub(crate) device: (u32, u32),
}

/// The entries of an archive.
pub(crate) struct Entries<R> {
    reader: R,
    /// The number of unread bytes in the current entry, and the number of padding bytes after them.
    unread: u64,
    padding: u64,
    /// Skips unread content.
    skip: fn(&mut R, u64) -> io::Result<()>,
}

/// Skips content by reading and discarding it.
pub(crate) fn read_over<R: Read>(reader: &mut R, count: u64) -> io::Result<()> {
    let skipped = io::copy(&mut reader.by_ref().take(count), &mut io::sink())?;
    if skipped < count {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(())
}

impl<R: Read> Entries<R> {
    pub(crate) fn new(reader: R, skip: fn(&mut R, u64) -> io::Result<()>) -> Self {
        Self {
            reader,
            unread: 0,
            padding: 0,
            skip,
        }
    }

    /// Returns the next entry. Skips any unread content of the previous entry.
    pub(crate) fn next(&mut self) -> Result<Option<Entry>, Error> {
        let mut name = None;
        let mut link = None;
        let mut extension = Extension::default();
        loop {
            let Some(header) = self.header()? else {
                return Ok(None);
            };
            let size = header.entry_size();
            let size = size.map_err(|error| invalid!("a header has no valid size: {error}"))?;
            match header.entry_type() {
                EntryType::GNULongName => name = Some(text(self.extension(size)?)),
                EntryType::GNULongLink => link = Some(text(self.extension(size)?)),
                EntryType::XHeader => extension = Extension::parse(&self.extension(size)?)?,
                EntryType::XGlobalHeader => drop(self.extension(size)?),
                _ => {
                    let entry = entry(&header, size, name, link, extension)?;
                    self.start(entry.size);
                    return Ok(Some(entry));
                }
            }
        }
    }

    /// Returns the content of the current entry.
    pub(crate) fn content(&mut self) -> Content<'_, R> {
        Content(self)
    }

    /// Returns the underlying reader. Right after [`next`](Self::next), it is at the content of the entry.
    pub(crate) fn reader(&mut self) -> &mut R {
        &mut self.reader
    }

    pub(crate) fn into_inner(self) -> R {
        self.reader
    }

    fn start(&mut self, size: u64) {
        self.unread = size;
        self.padding = size.wrapping_neg() % BLOCK as u64;
    }

    /// Reads the next header. Returns `None` at the end of the archive.
    fn header(&mut self) -> Result<Option<Header>, Error> {
        let damaged = |error| invalid!("the archive is damaged: {error}");
        let rest = self.unread.checked_add(self.padding);
        let rest = rest.ok_or_else(|| invalid!("an entry is larger than any disk"))?;
        (self.skip)(&mut self.reader, rest).map_err(damaged)?;
        self.start(0);
        let mut header = Header::new_old();
        let block = header.as_mut_bytes();
        let mut filled = 0;
        while filled < BLOCK {
            match self.reader.read(&mut block[filled..]).map_err(damaged)? {
                // Some writers leave out the blocks that mark the end.
                0 if filled == 0 => return Ok(None),
                0 => return Err(invalid!("the archive ends in the middle of a header")),
                count => filled += count,
            }
        }
        if block.iter().all(|byte| *byte == 0) {
            return Ok(None);
        }
        let sum = |bytes: &[u8]| bytes.iter().map(|byte| u32::from(*byte)).sum::<u32>();
        let actual = sum(&block[..148]) + 8 * u32::from(b' ') + sum(&block[156..]);
        if header.cksum().ok() != Some(actual) {
            return Err(invalid!(
                "a header has a wrong checksum, or this is no tar archive"
            ));
        }
        Ok(Some(header))
    }

    fn extension(&mut self, size: u64) -> Result<Vec<u8>, Error> {
        if size > MAX_EXTENSION {
            return Err(invalid!("a header is larger than {MAX_EXTENSION} bytes"));
        }
        self.start(size);
        let mut data = Vec::new();
        let read = self.content().read_to_end(&mut data);
        read.map_err(|error| invalid!("the archive is damaged: {error}"))?;
        Ok(data)
    }
}

/// The content of an entry. An archive that ends too early is an error.
pub(crate) struct Content<'a, R>(&'a mut Entries<R>);

impl<R: Read> Read for Content<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let wanted =
            usize::try_from(self.0.unread).map_or(buffer.len(), |left| left.min(buffer.len()));
        if wanted == 0 {
            return Ok(0);
        }
        match self.0.reader.read(&mut buffer[..wanted])? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            count => {
                self.0.unread -= count as u64;
                Ok(count)
            }
        }
    }
}

/// Cuts a text at its first zero byte.
fn text(mut bytes: Vec<u8>) -> Vec<u8> {
    let end = bytes.iter().position(|byte| *byte == 0);
    bytes.truncate(end.unwrap_or(bytes.len()));
    bytes
}

/// The fields of a pax header.
#[derive(Default)]
struct Extension {
    path: Option<Vec<u8>>,
    link: Option<Vec<u8>>,
    size: Option<u64>,
    uid: Option<u32>,
    gid: Option<u32>,
    changed: Option<(i64, i64)>,
    attributes: Vec<(Vec<u8>, Vec<u8>)>,
}

impl Extension {
    /// Parses records of the form `LENGTH KEY=VALUE\n`. Values can contain any byte, even line breaks.
    fn parse(mut data: &[u8]) -> Result<Self, Error> {
        let mut fields = Self::default();
        let wrong = || invalid!("a pax header is not valid");
        while !data.is_empty() {
            let space = data.iter().take(20).position(|byte| *byte == b' ');
            let space = space.ok_or_else(wrong)?;
            let length: usize = number(&data[..space]).ok_or_else(wrong)?;
            let record = data.get(space + 1..length).ok_or_else(wrong)?;
            let record = record.strip_suffix(b"\n").ok_or_else(wrong)?;
            data = &data[length..];
            let equals = record.iter().position(|byte| *byte == b'=');
            let (key, value) = record.split_at(equals.ok_or_else(wrong)?);
            fields.set(key, &value[1..]).ok_or_else(wrong)?;
        }
        Ok(fields)
    }

    /// Returns `None` if the value is not valid.
    fn set(&mut self, key: &[u8], value: &[u8]) -> Option<()> {
        match key {
            b"path" => self.path = Some(value.to_vec()),
            b"linkpath" => self.link = Some(value.to_vec()),
            b"size" => self.size = Some(number(value)?),
            b"uid" => self.uid = Some(number(value)?),
            b"gid" => self.gid = Some(number(value)?),
            b"mtime" => self.changed = Some(time(value)?),
            key if key.starts_with(b"GNU.sparse.") => return None,
            key => {
                if let Some(name) = key.strip_prefix(b"SCHILY.xattr.") {
                    self.attributes.push((name.to_vec(), value.to_vec()));
                }
            }
        }
        Some(())
    }
}

fn number<N: std::str::FromStr>(digits: &[u8]) -> Option<N> {
    std::str::from_utf8(digits).ok()?.parse().ok()
}

/// Reads seconds with a fraction, such as `1700000000.25`. Times before 1970 lose their fraction.
fn time(text: &[u8]) -> Option<(i64, i64)> {
    let text = std::str::from_utf8(text).ok()?;
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    let seconds: i64 = seconds.parse().ok()?;
    let fraction = fraction.get(..9.min(fraction.len()))?;
    let nanoseconds: i64 = format!("{fraction:0<9}").parse().ok()?;
    let is_valid = seconds >= 0 && nanoseconds >= 0;
    Some((seconds, if is_valid { nanoseconds } else { 0 }))
}

fn entry(
    header: &Header,
    size: u64,
    name: Option<Vec<u8>>,
    link: Option<Vec<u8>>,
    extension: Extension,
) -> Result<Entry, Error> {
    let path = extension.path.or(name);
    let path = path.unwrap_or_else(|| header.path_bytes().into_owned());
    let shown = String::from_utf8_lossy(&path[..path.len().min(200)]).into_owned();
    let wrong = |what: &str| invalid!("{shown:?} has no valid {what}");
    let link = extension.link.or(link);
    let link = link.or_else(|| header.link_name_bytes().map(|link| link.into_owned()));
    let link = link.unwrap_or_default();
    if path.len() > MAX_PATH || path.contains(&0) {
        return Err(wrong("name"));
    }
    if link.len() > MAX_PATH || link.contains(&0) {
        return Err(wrong("link"));
    }
    let kind = match header.entry_type() {
        // The oldest format has no type for directories.
        EntryType::Regular if path.ends_with(b"/") => EntryType::Directory,
        EntryType::Continuous => EntryType::Regular,
        kind => kind,
    };
    let id = |given: Option<u32>, own: io::Result<u64>, what| {
        let own = || own.ok().and_then(|id| u32::try_from(id).ok());
        // `chown` treats the ID `u32::MAX` as "do not change".
        let id = given.or_else(own).filter(|id| *id != u32::MAX);
        id.ok_or_else(|| wrong(what))
    };
    let is_device = matches!(kind, EntryType::Char | EntryType::Block);
    let part = |number: io::Result<Option<u32>>| number.ok().flatten().unwrap_or(0);
    Ok(Entry {
        size: match kind {
            EntryType::Regular => extension.size.unwrap_or(size),
            _ => 0,
        },
        mode: header.mode().map_err(|_| wrong("mode"))? & 0o7777,
        uid: id(extension.uid, header.uid(), "owner")?,
        gid: id(extension.gid, header.gid(), "group")?,
        changed: extension.changed.unwrap_or_else(|| {
            let seconds = header
                .mtime()
                .ok()
                .and_then(|time| i64::try_from(time).ok());
            (seconds.unwrap_or(0), 0)
        }),
        attributes: extension.attributes,
        device: match is_device {
            true => (part(header.device_major()), part(header.device_minor())),
            false => (0, 0),
        },
        path,
        link,
        kind,
    })
}
