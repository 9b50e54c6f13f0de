//! Sparse files in pax archives, in the formats 0.0, 0.1 and 1.0 of GNU tar.

use std::io::Read;

use super::{BLOCK, MAX_EXTENSION, number};

/// A file of which an archive has only the parts that are not holes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sparse {
    /// The size with the holes.
    pub size: u64,
    /// The offset and the length of each part, in the order of the content.
    pub parts: Vec<(u64, u64)>,
}

/// The pax records whose keys begin with `GNU.sparse.`.
#[derive(Default)]
pub(super) struct Records {
    pub(super) name: Option<Vec<u8>>,
    major: u64,
    size: Option<u64>,
    /// Offsets and lengths in turn.
    map: Vec<u64>,
}

impl Records {
    /// Returns `None` if the value is not valid.
    pub(super) fn set(&mut self, key: &[u8], value: &[u8]) -> Option<()> {
        match key {
            b"name" => self.name = Some(value.to_vec()),
            b"major" => self.major = number(value)?,
            b"size" | b"realsize" => self.size = Some(number(value)?),
            b"offset" | b"numbytes" | b"map" => {
                for digits in value.split(|byte| *byte == b',') {
                    self.map.push(number(digits)?);
                }
            }
            _ => {}
        }
        Some(())
    }

    /// Returns the layout of a file with `stored` bytes of content, or `None` if it is not valid.
    pub(super) fn layout(self, content: impl Read, mut stored: u64) -> Option<Sparse> {
        let size = self.size.unwrap_or(stored);
        let map = match self.major {
            0 => self.map,
            1 => read_map(content.take(MAX_EXTENSION), &mut stored)?,
            _ => return None,
        };
        let (pairs, []) = map.as_chunks() else {
            return None;
        };
        let mut end = 0;
        for [offset, length] in pairs {
            end = offset.checked_add(*length).filter(|_| *offset >= end)?;
            stored = stored.checked_sub(*length)?;
        }
        let parts = pairs
            .iter()
            .map(|[offset, length]| (*offset, *length))
            .collect();
        (end <= size && stored == 0).then_some(Sparse { size, parts })
    }
}

/// Reads the map before the content: lines with the number of parts and then their numbers, padded to a whole block.
fn read_map(mut content: impl Read, stored: &mut u64) -> Option<Vec<u64>> {
    let (mut numbers, mut line) = (Vec::<u64>::new(), Vec::new());
    loop {
        let mut block = [0; BLOCK];
        content.read_exact(&mut block).ok()?;
        *stored = stored.checked_sub(BLOCK as u64)?;
        for byte in block {
            if byte != b'\n' {
                line.push(byte);
                continue;
            }
            numbers.push(number(&std::mem::take(&mut line))?);
            if (numbers.len() as u64 - 1) / 2 == numbers[0] {
                return Some(numbers.split_off(1));
            }
        }
    }
}
