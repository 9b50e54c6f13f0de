//! Streaming encryption, for data that is too large to be in memory twice.
//!
//! The format is that of [`DataKey::seal`]. The authentication tag is stored before the data but
//! known only after it. So [`Sealing::finish`] returns the header at the end, and the caller must
//! have left room for it.

use std::io::{self, Write};

use poly1305::{Poly1305, universal_hash::UniversalHash as _};
use rand::Rng as _;
use salsa20::{XSalsa20, cipher::StreamCipher as _};

use crate::{
    DataKey,
    seal::{NONCE_BYTES, TAG_BYTES, start_secretbox, write_end, write_head},
};

/// The number of bytes that are encrypted at a time. It must be a multiple of the tag's block size.
const PIECE_BYTES: usize = 64 * 1024;

/// Encrypts the data that is written to it, and writes the result to `W`.
pub struct Sealing<W> {
    out: W,
    cipher: XSalsa20,
    mac: Poly1305,
    nonce: [u8; NONCE_BYTES],
    /// Data that is not encrypted yet.
    waiting: Vec<u8>,
    /// The number of bytes that must still be written.
    missing: u64,
    len: u64,
}

impl DataKey {
    /// Starts the encryption of `len` bytes. Write them to the returned value.
    ///
    /// The record begins with the header that [`Sealing::finish`] returns. All data after the
    /// header is written to `out`.
    pub fn sealing<W: Write>(&self, len: u64, out: W) -> Sealing<W> {
        let mut nonce = [0; NONCE_BYTES];
        rand::rng().fill_bytes(&mut nonce);
        let (cipher, mac) = start_secretbox(&self.0, &nonce);
        Sealing {
            out,
            cipher,
            mac,
            nonce,
            waiting: Vec::with_capacity(PIECE_BYTES),
            missing: len,
            len,
        }
    }
}

impl Sealing<io::Sink> {
    /// Returns the size in bytes of the header of a record with `len` bytes of data.
    pub fn head_bytes(len: u64) -> usize {
        let mut head = Vec::new();
        write_head(len, &[0; TAG_BYTES], &mut head);
        head.len()
    }

    /// Returns the size in bytes of a record with `len` bytes of data.
    pub fn record_bytes(len: u64) -> u64 {
        let mut end = Vec::new();
        write_end(&[0; NONCE_BYTES], &mut end);
        Self::head_bytes(len) as u64 + len + end.len() as u64
    }
}

impl<W: Write> Sealing<W> {
    /// Writes the remaining data and returns the header of the record.
    ///
    /// # Errors
    /// Errors of `W`, and [`io::ErrorKind::UnexpectedEof`] if fewer bytes were written than
    /// announced.
    pub fn finish(mut self) -> io::Result<Vec<u8>> {
        if self.missing > 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.cipher.apply_keystream(&mut self.waiting);
        self.out.write_all(&self.waiting)?;
        let tag = self.mac.compute_unpadded(&self.waiting);
        let mut end = Vec::new();
        write_end(&self.nonce, &mut end);
        self.out.write_all(&end)?;
        let mut head = Vec::new();
        write_head(self.len, &tag.into(), &mut head);
        Ok(head)
    }
}

impl<W: Write> Write for Sealing<W> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        if self.waiting.len() == PIECE_BYTES {
            self.cipher.apply_keystream(&mut self.waiting);
            self.mac.update_padded(&self.waiting);
            self.out.write_all(&self.waiting)?;
            self.waiting.clear();
        }
        let taken = data.len().min(PIECE_BYTES - self.waiting.len());
        // The header has the announced length, so further data is an error.
        self.missing = self
            .missing
            .checked_sub(taken as u64)
            .ok_or(io::ErrorKind::InvalidInput)?;
        self.waiting.extend_from_slice(&data[..taken]);
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        // An incomplete piece stays in the buffer, because only whole pieces can be encrypted.
        self.out.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_sealed_in_pieces_is_opened_as_one() {
        let key = DataKey::from_bytes(&[1; 32]).unwrap();
        for size in [0, 1, 16, 300, PIECE_BYTES, PIECE_BYTES + 1, 200_000] {
            let data: Vec<u8> = (0..size).map(|i| i as u8).collect();
            let mut record = vec![0; Sealing::head_bytes(size as u64)];
            let mut sealing = key.sealing(size as u64, &mut record);
            for piece in data.chunks(1000) {
                sealing.write_all(piece).unwrap();
            }
            let head = sealing.finish().unwrap();
            record[..head.len()].copy_from_slice(&head);
            assert_eq!(record.len() as u64, Sealing::record_bytes(size as u64));
            assert_eq!(key.open(record.into()).unwrap(), data, "{size} bytes");
        }
    }

    #[test]
    fn another_length_than_announced_is_refused() {
        let key = DataKey::from_bytes(&[1; 32]).unwrap();
        let mut short = key.sealing(5, Vec::new());
        short.write_all(b"four").unwrap();
        let error = short.finish().unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
        let mut long = key.sealing(3, Vec::new());
        let error = long.write_all(b"four").unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidInput);
    }
}
