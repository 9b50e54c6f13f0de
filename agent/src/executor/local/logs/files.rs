//! The files of a log. `log` is the newest one, `log.1` the previous one, and so on. A compressed file keeps its
//! name.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Read as _, Seek as _, SeekFrom, Write as _},
    ops::Range,
    os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

use flate2::{Compression, GzBuilder, read::GzDecoder};

use super::Options;

/// Moves a file elsewhere.
type Keeper = Box<dyn Fn(&Path) -> io::Result<()> + Send>;

/// Returns the path of a file. The newest one has the age 0.
pub(super) fn path(dir: &Path, age: usize) -> PathBuf {
    match age {
        0 => dir.join("log"),
        age => dir.join(format!("log.{age}")),
    }
}

/// Appends to a log. There must be only one writer per log. All methods block.
pub(super) struct Writer {
    dir: PathBuf,
    options: Options,
    file: File,
    size: u64,
    /// Gets the files that a rotation would delete.
    pub(super) keeper: Option<Keeper>,
}

impl Writer {
    /// Opens or creates the log in `dir`.
    pub(super) fn open(dir: &Path, options: Options) -> io::Result<Self> {
        let mut file = open_append(&path(dir, 0))?;
        let mut size = file.metadata()?.len();
        if size > 0 {
            // If an earlier daemon was killed during a write, the last line can be incomplete.
            let mut last = [0];
            file.seek(SeekFrom::End(-1))?;
            file.read_exact(&mut last)?;
            if last != *b"\n" {
                file.write_all(b"\n")?;
                size += 1;
            }
        }
        Ok(Self {
            dir: dir.to_owned(),
            options,
            file,
            size,
            keeper: None,
        })
    }

    /// Appends complete lines.
    pub(super) fn write(&mut self, lines: &[u8]) -> io::Result<()> {
        let mut start = 0;
        let mut end = 0;
        for line in lines.split_inclusive(|&byte| byte == b'\n') {
            let length = (end - start) as u64;
            if self.size + length > 0
                && self.size + length + line.len() as u64 > self.options.max_size
            {
                self.file.write_all(&lines[start..end])?;
                self.rotate()?;
                start = end;
            }
            end += line.len();
        }
        self.file.write_all(&lines[start..end])?;
        self.size += (end - start) as u64;
        Ok(())
    }

    fn rotate(&mut self) -> io::Result<()> {
        // Removes the oldest file. There can be more than one if the limit was higher before.
        let mut age = self.options.max_files - 1;
        while fs::exists(path(&self.dir, age))? {
            let oldest = path(&self.dir, age);
            if let Some(Err(error)) = self.keeper.as_ref().map(|keep| keep(&oldest)) {
                tracing::warn!(dir = %self.dir.display(), %error, "cannot keep the older part of a log");
            }
            if fs::exists(&oldest)? {
                fs::remove_file(oldest)?;
            }
            age += 1;
        }
        for age in (0..self.options.max_files - 1).rev() {
            match fs::rename(path(&self.dir, age), path(&self.dir, age + 1)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        self.file = open_append(&path(&self.dir, 0))?;
        self.size = 0;
        if self.options.compress && self.options.max_files > 1 {
            compress(&path(&self.dir, 1))?;
        }
        Ok(())
    }
}

/// Replaces a file by its compressed form. The header keeps the old inode number, by which followers find their place.
fn compress(path: &Path) -> io::Result<()> {
    let mut plain = File::open(path)?;
    let packed = skep_files::Draft::create(path, "new")?;
    let header = GzBuilder::new().comment(plain.metadata()?.ino().to_string());
    let mut encoder = header.write(packed, Compression::fast());
    io::copy(&mut plain, &mut encoder)?;
    encoder.finish()?.commit_volatile()
}

/// An open file of a log.
pub(super) struct Part {
    /// The inode number that the file had when it was written. It stays the same after a rotation.
    pub(super) number: u64,
    file: File,
    /// `None` if the file is not compressed.
    decoder: Option<Box<GzDecoder<File>>>,
}

impl Part {
    fn new(file: File) -> io::Result<Self> {
        let (mut number, mut start) = (file.metadata()?.ino(), [0; 2]);
        file.read_at(&mut start, 0)?;
        let mut decoder = None;
        if start == *b"\x1f\x8b" {
            let opened = decoder.insert(Box::new(GzDecoder::new(file.try_clone()?)));
            let comment = opened.header().and_then(|it| it.comment());
            let old = comment.and_then(|it| str::from_utf8(it).ok()?.parse().ok());
            number = old.unwrap_or(number);
        }
        Ok(Self {
            number,
            file,
            decoder,
        })
    }

    /// Continues to read at this offset of the text.
    pub(super) fn seek(&mut self, offset: u64) -> io::Result<()> {
        let Some(decoder) = &mut self.decoder else {
            return self.file.seek(SeekFrom::Start(offset)).map(drop);
        };
        self.file.rewind()?;
        **decoder = GzDecoder::new(self.file.try_clone()?);
        io::copy(&mut decoder.take(offset), &mut io::sink()).map(drop)
    }
}

impl io::Read for Part {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match &mut self.decoder {
            // After a power cut, the end of a file can be missing.
            Some(decoder) => Ok(decoder.read(buffer).unwrap_or(0)),
            None => self.file.read(buffer),
        }
    }
}

/// Returns Unix seconds that include all lines of a file. `None` if it is empty.
pub(super) fn span(path: &Path) -> io::Result<Option<Range<i64>>> {
    let file = File::open(path)?;
    // The kernel's time of a change can lag by some milliseconds.
    let (end, mut start) = (file.metadata()?.mtime() + 2, Vec::new());
    Part::new(file)?.take(64).read_to_end(&mut start)?;
    let time = String::from_utf8_lossy(&start)
        .split(' ')
        .next()
        .and_then(|time| time.parse().ok());
    let first = time.map_or(0, jiff::Timestamp::as_second);
    Ok((!start.is_empty()).then(|| first..end.max(first + 1)))
}

fn open_append(path: &Path) -> io::Result<File> {
    OpenOptions::new()
        .read(true)
        .append(true)
        .create(true)
        .mode(0o600)
        .open(path)
}

/// Opens all files of the log in `dir`, oldest first.
pub(super) fn open_all(dir: &Path) -> io::Result<Vec<Part>> {
    loop {
        let mut files = Vec::new();
        let newest = number(&path(dir, 0))?;
        for age in 0.. {
            match File::open(path(dir, age)) {
                Ok(file) => files.push(Part::new(file)?),
                // During a rotation, the newest file can be missing for a moment.
                Err(error) if error.kind() == io::ErrorKind::NotFound && age == 0 => {}
                Err(error) if error.kind() == io::ErrorKind::NotFound => break,
                Err(error) => return Err(error),
            }
        }
        // If the files were rotated during this loop, one of them can be missing or opened twice.
        if number(&path(dir, 0))? == newest {
            files.reverse();
            return Ok(files);
        }
    }
}

/// Returns the inode number of the newest file, or `None` if there is none.
pub(super) fn current(dir: &Path) -> io::Result<Option<u64>> {
    number(&path(dir, 0))
}

fn number(path: &Path) -> io::Result<Option<u64>> {
    match fs::metadata(path) {
        Ok(metadata) => Ok(Some(metadata.ino())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}
