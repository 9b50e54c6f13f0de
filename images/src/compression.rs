//! Unpacks compressed streams.

use std::io::{self, BufRead, BufReader, Cursor, Read};

use flate2::read::MultiGzDecoder;
use ruzstd::decoding::{
    BlockDecodingStrategy, FrameDecoder,
    errors::{FrameDecoderError, ReadFrameHeaderError::SkipFrame},
};

use crate::{Error, error::invalid};

/// The most memory that a zstd stream can ask for. It is what the `zstd` program accepts without a special option.
const MAX_WINDOW: u64 = 128 << 20;

/// Returns a reader of the content. The first bytes of the stream say how it is compressed, because the media types of
/// registries and archives are not always right.
pub(crate) fn decompress<'a>(mut packed: impl Read + 'a) -> Result<Box<dyn Read + 'a>, Error> {
    let mut magic = Vec::new();
    let taken = packed.by_ref().take(4).read_to_end(&mut magic);
    taken.map_err(|error| invalid!("it cannot be read: {error}"))?;
    let start = magic.clone();
    let whole = Cursor::new(magic).chain(packed);
    Ok(match &*start {
        [0x1f, 0x8b, ..] => Box::new(BufReader::new(MultiGzDecoder::new(BufReader::new(whole)))),
        [0x28, 0xb5, 0x2f, 0xfd] => {
            let zstd = Zstd::new(BufReader::new(whole));
            Box::new(zstd.map_err(|error| invalid!("the zstd stream is damaged: {error}"))?)
        }
        [b'B', b'Z', b'h', ..] | [0xfd, b'7', b'z', b'X'] => {
            return Err(invalid!("bzip2 and xz are not supported; use gzip or zstd"));
        }
        _ => Box::new(BufReader::new(whole)),
    })
}

/// Returns whether a stream that begins with these bytes is compressed.
pub(crate) fn is_compressed(start: &[u8]) -> bool {
    start.starts_with(&[0x1f, 0x8b]) || start.starts_with(&[0x28, 0xb5, 0x2f, 0xfd])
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
        frame.set_max_window_size(MAX_WINDOW);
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
