//! Unpacks compressed streams.

use std::io::{self, BufRead, BufReader, Cursor, Read};

use flate2::bufread::MultiGzDecoder;
use lzma_rust2::XzReader;
use ruzstd::decoding::{
    BlockDecodingStrategy, FrameDecoder,
    errors::{FrameDecoderError, ReadFrameHeaderError::SkipFrame},
};

use crate::{Error, error::invalid};

/// The largest window of a zstd or xz stream, which must be in memory. Docker has the same limit for zstd.
const MAX_WINDOW: u32 = 512 << 20;
/// The number of bytes that show how a stream is compressed.
pub const MAGIC: u64 = 6;
const BUFFER: usize = 64 << 10;

enum Format {
    Gzip,
    Zstd,
    Xz,
    Bzip2,
}

fn format(start: &[u8]) -> Option<Format> {
    match start {
        [0x1f, 0x8b, 8, ..] => Some(Format::Gzip),
        // The second form is a skippable frame.
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => Some(Format::Zstd),
        [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => Some(Format::Xz),
        [b'B', b'Z', b'h', b'1'..=b'9', b'1', b'A', ..] => Some(Format::Bzip2),
        _ => None,
    }
}

/// Returns a reader of the content. The first bytes of the stream say how it is compressed, because the media types of
/// registries and archives are not always right.
pub fn decompress<'a>(
    mut packed: impl Read + Send + 'a,
) -> Result<Box<dyn Read + Send + 'a>, Error> {
    let mut start = Vec::new();
    let taken = packed.by_ref().take(MAGIC).read_to_end(&mut start);
    taken.map_err(|error| invalid!("it cannot be read: {error}"))?;
    let format = format(&start);
    let whole = BufReader::with_capacity(BUFFER, Cursor::new(start).chain(packed));
    Ok(match format {
        Some(Format::Gzip) => Box::new(MultiGzDecoder::new(whole)),
        Some(Format::Zstd) => Box::new(
            Zstd::new(whole)
                .map_err(|error| invalid!("the zstd stream cannot be read: {error}"))?,
        ),
        // The limit is in KiB, and it includes the decoder's other memory.
        Some(Format::Xz) => Box::new(XzReader::new_mem_limit(
            whole,
            true,
            (MAX_WINDOW >> 10) + 1024,
        )),
        Some(Format::Bzip2) => {
            return Err(invalid!("bzip2 is not supported; use gzip, zstd or xz"));
        }
        None => Box::new(whole),
    })
}

/// Returns whether a stream that begins with these bytes is compressed.
pub fn is_compressed(start: &[u8]) -> bool {
    format(start).is_some()
}

/// A zstd stream. It can consist of several frames, including skippable frames with tool-specific metadata.
struct Zstd<R> {
    packed: R,
    frame: FrameDecoder,
    is_finished: bool,
}

impl<R: BufRead> Zstd<R> {
    fn new(packed: R) -> io::Result<Self> {
        let mut frame = FrameDecoder::new();
        frame.set_max_window_size(MAX_WINDOW.into());
        let mut zstd = Self {
            packed,
            frame,
            is_finished: false,
        };
        zstd.next_frame()?;
        Ok(zstd)
    }

    /// Starts the next frame that has content.
    fn next_frame(&mut self) -> io::Result<()> {
        while !self.packed.fill_buf()?.is_empty() {
            match self.frame.reset(&mut self.packed) {
                Ok(()) => return Ok(()),
                Err(FrameDecoderError::ReadFrameHeaderError(SkipFrame { length, .. })) => {
                    io::copy(
                        &mut self.packed.by_ref().take(length.into()),
                        &mut io::sink(),
                    )?;
                }
                Err(error) => return Err(io::Error::other(error)),
            }
        }
        self.is_finished = true;
        Ok(())
    }
}

impl<R: BufRead> Read for Zstd<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while !self.is_finished && !buffer.is_empty() {
            if self.frame.can_collect() > 0 {
                return self.frame.read(buffer);
            }
            if self.frame.is_finished() {
                self.next_frame()?;
            } else {
                let step = BlockDecodingStrategy::UptoBlocks(1);
                let decoded = self.frame.decode_blocks(&mut self.packed, step);
                decoded.map_err(io::Error::other)?;
            }
        }
        Ok(0)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use flate2::{Compression, write::GzEncoder};
    use ruzstd::encoding::{CompressionLevel, compress_to_vec};

    use super::*;

    fn read(packed: &[u8]) -> io::Result<Vec<u8>> {
        let mut content = Vec::new();
        let mut reader = decompress(packed).map_err(io::Error::other)?;
        reader.read_to_end(&mut content).map(|_| content)
    }

    #[test]
    fn every_supported_compression_is_recognised() {
        let content = b"some text ".repeat(1000);
        let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
        gzip.write_all(&content).unwrap();
        let zstd = compress_to_vec(&content[..], CompressionLevel::Fastest);
        for packed in [&content[..], &gzip.finish().unwrap(), &zstd] {
            assert!(read(packed).unwrap() == content);
        }
        assert!(read(b"BZh91AY").is_err());
        assert!(read(&zstd[..zstd.len() / 2]).is_err());
        assert_eq!(read(b"").unwrap(), b"");
    }

    #[test]
    fn zstd_streams_have_several_frames_and_ignored_ones() {
        let frame = |text: &[u8]| compress_to_vec(text, CompressionLevel::Fastest);
        let ignored = [0x50, 0x2a, 0x4d, 0x18, 3, 0, 0, 0, 1, 2, 3];
        let packed = [&frame(b"one "), &ignored[..], &frame(b"two"), &ignored].concat();
        assert_eq!(read(&packed).unwrap(), b"one two");
    }
}
