//! Encrypted files of any size.
//!
//! A file is a sequence of records of at most [`PIECE`] bytes, each encrypted by itself. A record also contains its
//! number and whether it is the last one. So records cannot be exchanged or left out unnoticed.

use std::io::{self, Read, Write};

use skep_security::DataKey;

/// The number of bytes of data in a record.
const PIECE: usize = 1 << 20;
/// The bytes of a record before its data: the number, and whether it is the last one.
const HEAD: usize = 9;
/// The largest encrypted record in bytes.
const MAX_RECORD: usize = PIECE + HEAD + 256;

/// Encrypts what is written to it. Without [`Self::finish`], the file is not complete.
pub(super) struct Sealer<W> {
    out: W,
    key: DataKey,
    record: Vec<u8>,
    number: u64,
}

impl<W: Write> Sealer<W> {
    pub(super) fn new(key: DataKey, out: W) -> Self {
        let mut record = Vec::with_capacity(HEAD + PIECE);
        record.resize(HEAD, 0);
        Self {
            out,
            key,
            record,
            number: 0,
        }
    }

    fn seal(&mut self, is_last: bool) -> io::Result<()> {
        self.record[..8].copy_from_slice(&self.number.to_le_bytes());
        self.record[8] = is_last.into();
        let sealed = self.key.seal(&self.record);
        let length = u32::try_from(sealed.len()).map_err(io::Error::other)?;
        self.out.write_all(&length.to_le_bytes())?;
        self.out.write_all(&sealed)?;
        self.record.truncate(HEAD);
        self.number += 1;
        Ok(())
    }

    /// Writes the last record. Returns the target.
    pub(super) fn finish(mut self) -> io::Result<W> {
        self.seal(true)?;
        Ok(self.out)
    }
}

impl<W: Write> Write for Sealer<W> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        if self.record.len() == HEAD + PIECE {
            self.seal(false)?;
        }
        let taken = data.len().min(HEAD + PIECE - self.record.len());
        self.record.extend_from_slice(&data[..taken]);
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Decrypts a file. A file that is not complete or was modified is an error.
pub(super) struct Opener<R> {
    from: R,
    key: DataKey,
    piece: bytes::Bytes,
    number: u64,
    is_last: bool,
}

impl<R: Read> Opener<R> {
    pub(super) fn new(key: DataKey, from: R) -> Self {
        Self {
            from,
            key,
            piece: bytes::Bytes::new(),
            number: 0,
            is_last: false,
        }
    }

    fn open(&mut self) -> io::Result<()> {
        let damaged = |why: String| {
            io::Error::new(
                io::ErrorKind::InvalidData,
                format!("the file of the checkpoint is damaged: {why}"),
            )
        };
        let mut length = [0; 4];
        self.from.read_exact(&mut length)?;
        let length = usize::try_from(u32::from_le_bytes(length)).unwrap_or(usize::MAX);
        if length > MAX_RECORD {
            return Err(damaged("a record is too large".to_owned()));
        }
        let mut record = vec![0; length];
        self.from.read_exact(&mut record)?;
        let record = self.key.open(record.into());
        let mut record = record.map_err(|error| damaged(error.to_string()))?;
        if record.len() < HEAD || record[..8] != self.number.to_le_bytes() {
            return Err(damaged("a record is at the wrong position".to_owned()));
        }
        self.is_last = record[8] != 0;
        self.number += 1;
        self.piece = record.split_off(HEAD);
        Ok(())
    }
}

impl<R: Read> Read for Opener<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.piece.is_empty() && !self.is_last {
            self.open()?;
        }
        let taken = buffer.len().min(self.piece.len());
        buffer[..taken].copy_from_slice(&self.piece.split_to(taken));
        Ok(taken)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sealed(data: &[u8]) -> Vec<u8> {
        let mut sealer = Sealer::new(key(1), Vec::new());
        sealer.write_all(data).unwrap();
        sealer.finish().unwrap()
    }

    fn key(byte: u8) -> DataKey {
        DataKey::from_bytes(&[byte; 32]).unwrap()
    }

    fn opened(file: &[u8], key: DataKey) -> io::Result<Vec<u8>> {
        let mut data = Vec::new();
        Opener::new(key, file).read_to_end(&mut data)?;
        Ok(data)
    }

    #[test]
    fn data_of_any_size_comes_back() {
        for size in [0, 1, PIECE - 1, PIECE, PIECE + 1, 3 * PIECE] {
            let data: Vec<u8> = (0..size).map(|byte| (byte % 251) as u8).collect();
            let file = sealed(&data);
            assert!(opened(&file, key(1)).unwrap() == data, "{size} bytes");
            assert!(opened(&file, key(2)).is_err());
        }
    }

    #[test]
    fn a_cut_or_mixed_file_is_refused() {
        let file = sealed(&vec![7; 2 * PIECE + 5]);
        let first = 4 + u32::from_le_bytes(file[..4].try_into().unwrap()) as usize;
        assert!(
            opened(&file[..first], key(1)).is_err(),
            "the end is missing"
        );
        assert!(
            opened(&file[first..], key(1)).is_err(),
            "the start is missing"
        );
        assert!(opened(&file[..first - 1], key(1)).is_err());
        assert!(opened(&[], key(1)).is_err());
    }
}
