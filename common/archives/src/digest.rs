//! SHA-256 digests, by which images and layers are named.

use std::{
    fmt,
    io::{self, Read},
};

use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};

use crate::{Error, error::invalid};

/// A SHA-256 digest. Its text is `sha256:` and 64 lower-case hexadecimal digits.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Digest(String);

impl Digest {
    /// Reads `sha256:…`. Other algorithms are refused: registries use this one.
    pub fn parse(text: &str) -> Result<Self, Error> {
        let hex = text.strip_prefix("sha256:");
        hex.and_then(Self::from_hex)
            .ok_or_else(|| invalid!("the digest {text:?} is not a SHA-256 digest"))
    }

    /// Reads 64 lower-case hexadecimal digits.
    pub fn from_hex(hex: &str) -> Option<Self> {
        let digit = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
        (hex.len() == 64 && hex.bytes().all(digit)).then(|| Self(hex.to_owned()))
    }

    /// Returns the digest of these bytes.
    pub fn of(bytes: &[u8]) -> Self {
        let mut hasher = Hasher::default();
        hasher.update(bytes);
        hasher.finish()
    }

    /// Returns the 64 digits. They are safe as the name of a file.
    pub fn hex(&self) -> &str {
        &self.0
    }

    /// Returns the chain ID of a layer on top of the chain `parent`. A chain ID identifies a layer together with all
    /// layers below it, as the OCI image specification defines.
    pub fn chain(parent: Option<&Self>, layer: &Self) -> Self {
        match parent {
            None => layer.clone(),
            Some(parent) => Self::of(format!("{parent} {layer}").as_bytes()),
        }
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "sha256:{}", self.0)
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl From<Digest> for String {
    fn from(digest: Digest) -> Self {
        digest.to_string()
    }
}

impl TryFrom<String> for Digest {
    type Error = Error;

    fn try_from(text: String) -> Result<Self, Error> {
        Self::parse(&text)
    }
}

/// Computes a digest piece by piece.
pub struct Hasher(Context);

impl Default for Hasher {
    fn default() -> Self {
        Self(Context::new(&SHA256))
    }
}

impl Hasher {
    /// Adds bytes.
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// Returns the digest of all bytes.
    pub fn finish(self) -> Digest {
        let digest = self.0.finish();
        Digest(
            digest
                .as_ref()
                .iter()
                .map(|byte| format!("{byte:02x}"))
                .collect(),
        )
    }
}

/// Counts and hashes everything that is read through it, and refuses to read more than `limit` bytes.
pub struct Measured<R> {
    inner: R,
    hasher: Hasher,
    left: u64,
}

impl<R: Read> Measured<R> {
    /// Wraps a reader.
    pub fn new(inner: R, limit: u64) -> Self {
        let hasher = Hasher::default();
        Self {
            inner,
            hasher,
            left: limit,
        }
    }

    /// Reads the remainder and returns the digest of everything.
    pub fn finish(mut self) -> io::Result<Digest> {
        io::copy(&mut self, &mut io::sink())?;
        Ok(self.digest())
    }

    /// Returns the digest of what was read.
    pub fn digest(self) -> Digest {
        self.hasher.finish()
    }
}

impl<R: Read> Read for Measured<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        self.hasher.update(&buffer[..count]);
        self.left = self
            .left
            .checked_sub(count as u64)
            .ok_or_else(|| io::Error::other("it is larger than the limit"))?;
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digests_are_read_strictly() {
        let empty = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
        assert_eq!(Digest::of(b"").hex(), empty);
        assert_eq!(
            Digest::parse(&format!("sha256:{empty}")).unwrap(),
            Digest::of(b"")
        );
        for wrong in [
            empty,
            "sha256:abc",
            &format!("sha512:{empty}"),
            &format!("sha256:{}", empty.to_uppercase()),
            &format!("sha256:../{}", &empty[3..]),
        ] {
            assert!(Digest::parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn what_is_read_is_measured() {
        let mut reader = Measured::new(&b"hello"[..], 5);
        reader.read_exact(&mut [0; 2]).unwrap();
        assert_eq!(reader.finish().unwrap(), Digest::of(b"hello"));
        let error = Measured::new(&b"hello"[..], 4).finish().unwrap_err();
        assert!(error.to_string().contains("limit"));
    }
}
