//! Keeps copies from taking the last space of a disk, which the tasks need.

use std::{
    io::{self, Read, Write},
    path::Path,
};

use skep_host::space::spare;

/// The bytes that may pass between two looks at the disk.
const STRIDE: u64 = 1 << 20;

/// Fails unless the disk of a directory can spare this many bytes.
pub(super) fn check(dir: &Path, bytes: u64) -> io::Result<()> {
    match spare(dir) > bytes {
        true => Ok(()),
        false => Err(io::Error::new(
            io::ErrorKind::StorageFull,
            format!("the disk of {} is nearly full", dir.display()),
        )),
    }
}

/// A stream whose bytes go to the disk of a directory. It fails before that is full.
pub(super) struct Bounded<'a, T> {
    stream: T,
    dir: &'a Path,
    unchecked: u64,
}

impl<'a, T> Bounded<'a, T> {
    pub fn new(stream: T, dir: &'a Path) -> Self {
        let unchecked = STRIDE;
        Self {
            stream,
            dir,
            unchecked,
        }
    }

    fn count(&mut self, bytes: usize) -> io::Result<()> {
        self.unchecked += bytes as u64;
        if self.unchecked >= STRIDE {
            self.unchecked = 0;
            check(self.dir, STRIDE)?;
        }
        Ok(())
    }
}

impl<R: Read> Read for Bounded<'_, R> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let count = self.stream.read(bytes)?;
        self.count(count).map(|()| count)
    }
}

impl<W: Write> Write for Bounded<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.count(bytes.len())?;
        self.stream.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream.flush()
    }
}
