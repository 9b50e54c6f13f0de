//! Authenticated encryption with a [`DataKey`] or an [`UnlockKey`].
//!
//! The format is that of SwarmKit: a serialised `MaybeEncryptedRecord` with a NaCl secretbox. A
//! secretbox is the 16-byte Poly1305 tag, followed by the data encrypted with XSalsa20.

use bytes::Bytes;
use poly1305::{Poly1305, universal_hash::KeyInit as _};
use prost::{
    Message as _,
    encoding::{WireType, encode_key, encode_varint},
};
use rand::Rng as _;
use salsa20::{
    XSalsa20,
    cipher::{KeyIvInit as _, StreamCipher as _},
};
use skep_proto::v1::{MaybeEncryptedRecord, maybe_encrypted_record::Algorithm};
use subtle::ConstantTimeEq as _;
use zeroize::Zeroizing;

use crate::{
    DataKey,
    secret::{Secret, UnlockKey},
};

pub(crate) const TAG_BYTES: usize = 16;
pub(crate) const NONCE_BYTES: usize = 24;

/// The field numbers of `MaybeEncryptedRecord`.
const ALGORITHM: u32 = 1;
const DATA: u32 = 2;
const NONCE: u32 = 3;

/// The largest size in bytes of a record without its data.
const OVERHEAD: usize = 64;

/// The reason why data cannot be decrypted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SealError {
    /// The data is not a valid record.
    #[error("it is not an encrypted record: {0}")]
    Malformed(String),
    /// The record uses another algorithm than secretbox.
    #[error("it is encrypted with algorithm {0}, which is not supported")]
    Algorithm(i32),
    /// The record is not encrypted.
    #[error("it is not encrypted")]
    Plain,
    /// The key is wrong, or the record was modified.
    #[error("the key is wrong, or the data was modified")]
    WrongKey,
}

impl DataKey {
    /// Encrypts data into a record. Each call uses a new random nonce.
    pub fn seal(&self, data: &[u8]) -> Bytes {
        seal(&self.0, data)
    }

    /// Decrypts a record.
    ///
    /// # Errors
    /// [`SealError`] with the reason.
    pub fn open(&self, record: Bytes) -> Result<Bytes, SealError> {
        open(&self.0, record)
    }
}

impl UnlockKey {
    pub(crate) fn seal(&self, data: &[u8]) -> Bytes {
        seal(&self.0, data)
    }

    pub(crate) fn open(&self, record: Bytes) -> Result<Bytes, SealError> {
        open(&self.0, record)
    }
}

/// Creates a record without encryption.
pub(crate) fn plain(data: &[u8]) -> Bytes {
    let record = MaybeEncryptedRecord {
        data: Bytes::copy_from_slice(data),
        ..Default::default()
    };
    record.encode_to_vec().into()
}

/// Returns the data of a record without encryption. `None` if it is encrypted.
pub(crate) fn open_plain(record: Bytes) -> Result<Option<Bytes>, SealError> {
    let record = decode(record)?;
    Ok((record.algorithm == Algorithm::None as i32).then_some(record.data))
}

fn decode(record: Bytes) -> Result<MaybeEncryptedRecord, SealError> {
    MaybeEncryptedRecord::decode(record).map_err(|error| SealError::Malformed(error.to_string()))
}

/// Encrypts data into a record. It writes the fields of the record itself, which copies a large
/// snapshot only once.
fn seal(key: &Secret, data: &[u8]) -> Bytes {
    let mut nonce = [0; NONCE_BYTES];
    rand::rng().fill_bytes(&mut nonce);
    let mut record = Vec::with_capacity(data.len() + OVERHEAD);
    write_head(data.len() as u64, &[0; TAG_BYTES], &mut record);
    let head = record.len();
    record.extend_from_slice(data);
    let (head, stream) = record.split_at_mut(head);
    let (mut cipher, mac) = start_secretbox(key, &nonce);
    cipher.apply_keystream(stream);
    let tag = head.len() - TAG_BYTES;
    head[tag..].copy_from_slice(&mac.compute_unpadded(stream));
    write_end(&nonce, &mut record);
    record.into()
}

/// Writes the part of a record before `len` bytes of encrypted data.
pub(crate) fn write_head(len: u64, tag: &[u8; TAG_BYTES], record: &mut Vec<u8>) {
    encode_key(ALGORITHM, WireType::Varint, record);
    encode_varint(Algorithm::SecretboxSalsa20Poly1305 as u64, record);
    encode_key(DATA, WireType::LengthDelimited, record);
    encode_varint(TAG_BYTES as u64 + len, record);
    record.extend_from_slice(tag);
}

/// Writes the part of a record after the encrypted data.
pub(crate) fn write_end(nonce: &[u8], record: &mut Vec<u8>) {
    encode_key(NONCE, WireType::LengthDelimited, record);
    encode_varint(NONCE_BYTES as u64, record);
    record.extend_from_slice(nonce);
}

fn open(key: &Secret, record: Bytes) -> Result<Bytes, SealError> {
    let record = decode(record)?;
    match Algorithm::try_from(record.algorithm) {
        Ok(Algorithm::SecretboxSalsa20Poly1305) => {}
        Ok(Algorithm::None) => return Err(SealError::Plain),
        _ => return Err(SealError::Algorithm(record.algorithm)),
    }
    let Ok(nonce) = record.nonce[..].try_into() else {
        return Err(SealError::Malformed(
            "its nonce does not have 24 bytes".into(),
        ));
    };
    let Some((tag, stream)) = record.data.split_at_checked(TAG_BYTES) else {
        return Err(SealError::Malformed(
            "the encrypted data is truncated".into(),
        ));
    };
    let (mut cipher, mac) = start_secretbox(key, nonce);
    if !bool::from(mac.compute_unpadded(stream).as_slice().ct_eq(tag)) {
        return Err(SealError::WrongKey);
    }
    let mut data = stream.to_vec();
    cipher.apply_keystream(&mut data);
    Ok(data.into())
}

/// Returns the cipher and the authenticator of a secretbox. The authenticator computes the tag of the
/// encrypted data. Its key is the first 32 bytes of the key stream, and the data uses the following ones.
pub(crate) fn start_secretbox(key: &Secret, nonce: &[u8; NONCE_BYTES]) -> (XSalsa20, Poly1305) {
    let mut cipher = XSalsa20::new(key.bytes().into(), nonce.into());
    let mut mac_key = Zeroizing::new([0; 32]);
    cipher.apply_keystream(mac_key.as_mut());
    let mac_key: &[u8; 32] = &mac_key;
    (cipher, Poly1305::new(mac_key.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(byte: u8) -> DataKey {
        DataKey::from_bytes(&[byte; 32]).unwrap()
    }

    #[test]
    fn what_is_sealed_is_opened() {
        for size in [0, 1, 16, 300, 70_000] {
            let data: Vec<u8> = (0..size).map(|i| i as u8).collect();
            let record = key(1).seal(&data);
            assert_eq!(key(1).open(record.clone()).unwrap(), data);
            assert_eq!(key(2).open(record.clone()), Err(SealError::WrongKey));
            assert_ne!(key(1).seal(&data), record);
        }
    }

    #[test]
    fn a_record_is_what_any_protobuf_library_would_write() {
        let record = key(1).seal(b"data");
        let decoded = MaybeEncryptedRecord::decode(record.clone()).unwrap();
        assert_eq!(decoded.algorithm(), Algorithm::SecretboxSalsa20Poly1305);
        assert_eq!(decoded.encode_to_vec(), record);
    }

    /// The test vector of NaCl itself (`tests/secretbox.c`).
    #[test]
    fn the_box_is_that_of_nacl() {
        let bytes = |hex: &str| -> Vec<u8> {
            let digits = (0..hex.len()).step_by(2);
            digits
                .map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap())
                .collect()
        };
        let firstkey = "1b27556473e985d462cd51197a9a46c76009549eac6474f206c4ee0844f68389";
        let nonce = "69696ee955b62b73cd62bda875fc73d68219e0036b7a0b37";
        let data = "be075fc53c81f2d5cf141316ebeb0c7b5228c52a4c62cbd44b66849b64244ffce5ecbaaf33bd75\
                    1a1ac728d45e6c61296cdc3c01233561f41db66cce314adb310e3be8250c46f06dceea3a7fa1348\
                    057e2f6556ad6b1318a024a838f21af1fde048977eb48f59ffd4924ca1c60902e52f0a089bc76897\
                    040e082f937763848645e0705";
        let boxed = "f3ffc7703f9400e52a7dfb4b3d3305d98e993b9f48681273c29650ba32fc76ce48332ea7164d96\
                     a4476fb8c531a1186ac0dfc17c98dce87b4da7f011ec48c97271d2c20f9b928fe2270d6fb863d51\
                     738b48eeee314a7cc8ab932164548e526ae90224368517acfeabd6bb3732bc0e9da99832b61ca01b\
                     6de56244a9e88d5f9b37973f622a43d14a6599b1f654cb45a74e355a5";
        let record = MaybeEncryptedRecord {
            algorithm: Algorithm::SecretboxSalsa20Poly1305.into(),
            data: bytes(boxed).into(),
            nonce: bytes(nonce).into(),
        };
        let key = DataKey::from_bytes(&bytes(firstkey)).unwrap();
        let opened = key.open(record.encode_to_vec().into()).unwrap();
        assert_eq!(opened, bytes(data));
    }

    #[test]
    fn every_change_is_noticed() {
        let record = key(1).seal(b"data");
        for at in 0..record.len() {
            let mut changed = record.to_vec();
            changed[at] ^= 0x04;
            assert!(key(1).open(changed.into()).is_err(), "byte {at}");
            assert!(key(1).open(record.slice(..at)).is_err(), "cut at {at}");
        }
    }

    #[test]
    fn other_records_are_named() {
        assert_eq!(key(1).open(plain(b"data")), Err(SealError::Plain));
        assert_eq!(
            open_plain(plain(b"data")).unwrap(),
            Some(Bytes::from("data"))
        );
        assert_eq!(open_plain(key(1).seal(b"data")).unwrap(), None);
        let mut fernet = MaybeEncryptedRecord::decode(key(1).seal(b"data")).unwrap();
        fernet.set_algorithm(Algorithm::FernetAes128Cbc);
        let opened = key(1).open(fernet.encode_to_vec().into());
        assert_eq!(opened, Err(SealError::Algorithm(2)));
        assert!(matches!(
            key(1).open(Bytes::from_static(&[0xff; 9])),
            Err(SealError::Malformed(_))
        ));
    }
}
