//! Makes the `:authority` of requests on the control socket acceptable to the HTTP/2 server.
//!
//! gRPC's C core, which Python, Ruby, PHP and C++ use, sends the path of the socket as
//! `:authority`. The `h2` crate resets such a request, because a path is not a valid authority. The
//! header has no meaning on a Unix socket, so [`Authority`] overwrites its value while the bytes
//! are on their way to the server.
//!
//! The value is overwritten in place and keeps its length. So no frame must be built again, and no
//! HPACK table is needed here. A later request that refers to the table entry gets the new value. A
//! value with Huffman coding becomes a plain one with the same number of bytes. The server then
//! counts the entry as smaller than the client does, and evicts it later. This is harmless, because
//! entries are numbered from the newest.

/// The name of the header. In the static table it has index 1 (RFC 7541, appendix A).
const NAME: &[u8] = b":authority";
const NAME_INDEX: u8 = 1;

/// The number of bytes before the first frame (RFC 9113, section 3.4).
const PREFACE: usize = 24;

/// Types and flags of frames (RFC 9113, section 6).
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;

/// The position in the bytes that a client sends on one connection. It needs a few bytes of memory
/// and no buffer.
#[derive(Debug)]
pub(super) struct Authority {
    part: Part,
    /// The number of bytes of this part that are still missing.
    left: usize,
    frame_header: [u8; 9],
    fields: Fields,
}

/// A part of the connection's bytes.
#[derive(Clone, Copy, Debug)]
enum Part {
    FrameHeader,
    /// The payload of a frame with header fields.
    Fields,
    /// Anything else.
    Other,
}

impl Default for Authority {
    fn default() -> Self {
        Self {
            part: Part::Other,
            left: PREFACE,
            frame_header: [0; 9],
            fields: Fields::default(),
        }
    }
}

impl Authority {
    /// Overwrites the values of `:authority` in the next bytes of the connection.
    pub(super) fn overwrite(&mut self, mut bytes: &mut [u8]) {
        while !bytes.is_empty() {
            let (now, later) = bytes.split_at_mut(self.left.min(bytes.len()));
            match self.part {
                Part::FrameHeader => {
                    let start = self.frame_header.len() - self.left;
                    self.frame_header[start..start + now.len()].copy_from_slice(now);
                }
                Part::Fields => now.iter_mut().for_each(|byte| self.fields.next(byte)),
                Part::Other => {}
            }
            self.left -= now.len();
            if self.left == 0 {
                self.next_part();
            }
            bytes = later;
        }
    }

    fn next_part(&mut self) {
        if let Part::FrameHeader = self.part {
            let [high, middle, low, kind, flags, ..] = self.frame_header;
            self.left = u32::from_be_bytes([0, high, middle, low]) as usize;
            self.part = match kind {
                HEADERS => {
                    self.fields = Fields::begin(flags);
                    Part::Fields
                }
                CONTINUATION => Part::Fields,
                _ => Part::Other,
            };
        }
        if self.left == 0 {
            self.part = Part::FrameHeader;
            self.left = self.frame_header.len();
        }
    }
}

/// The position in a block of header fields.
#[derive(Debug, Default)]
struct Fields {
    next: Next,
    /// The number of bytes of the current string that are still missing. A hostile client may
    /// declare a wrong length. Then only its own headers are damaged.
    left: usize,
    /// Whether the current field can still be `:authority`. This is certain only after its whole
    /// name.
    is_authority: bool,
}

/// The meaning of the next byte of a header block.
#[derive(Clone, Copy, Debug, Default)]
enum Next {
    /// One of the bytes before the fields. This many of them are still missing.
    Prefix(u8),
    /// The first byte of a field, with its type and an index.
    #[default]
    Field,
    /// A further byte of an index. After the index comes a value or the next field.
    Index { value: bool },
    /// The first byte of a string's length, with the Huffman flag.
    Length(Text),
    /// A further byte of a length, and the number of bits by which it is shifted.
    LongLength(Text, u32),
    /// A byte of a string.
    Text(Text),
    /// The position is unknown. Fields with padding are not changed, because no gRPC client sends
    /// them.
    Unknown,
}

#[derive(Clone, Copy, Debug)]
enum Text {
    Name,
    Value,
}

impl Fields {
    fn begin(flags: u8) -> Self {
        let next = match flags {
            flags if flags & PADDED != 0 => Next::Unknown,
            flags if flags & PRIORITY != 0 => Next::Prefix(5),
            _ => Next::Field,
        };
        Self {
            next,
            ..Self::default()
        }
    }

    fn next(&mut self, byte: &mut u8) {
        let continues = *byte & 0x80 != 0;
        match self.next {
            Next::Prefix(left) => {
                self.next = match left {
                    0 | 1 => Next::Field,
                    left => Next::Prefix(left - 1),
                };
            }
            Next::Field => self.field(*byte),
            Next::Index { value } if !continues => self.next = after_index(value),
            Next::Length(text) => {
                if let (Text::Value, true) = (text, self.is_authority) {
                    // Clear the Huffman bit: the new value is plain text.
                    *byte &= 0x7f;
                }
                self.left = usize::from(*byte & 0x7f);
                match self.left {
                    0x7f => self.next = Next::LongLength(text, 0),
                    _ => self.text(text),
                }
            }
            Next::LongLength(text, shift) => {
                let more = usize::from(*byte & 0x7f) << shift;
                self.left = self.left.saturating_add(more);
                match continues {
                    // With further bits, the length would be too large for every server.
                    true => self.next = Next::LongLength(text, (shift + 7).min(21)),
                    false => self.text(text),
                }
            }
            Next::Text(text) => {
                match text {
                    Text::Name if self.is_authority => {
                        self.is_authority = *byte == NAME[NAME.len() - self.left];
                    }
                    Text::Value if self.is_authority => *byte = b'x',
                    _ => {}
                }
                self.left -= 1;
                if self.left == 0 {
                    self.next = after(text);
                }
            }
            Next::Index { .. } | Next::Unknown => {}
        }
    }

    /// The first byte of a field (RFC 7541, section 6).
    fn field(&mut self, byte: u8) {
        let (mask, value) = match byte {
            0x80.. => (0x7f, false),
            0x40.. => (0x3f, true),
            // The size of the table changes.
            0x20.. => (0x1f, false),
            _ => (0x0f, true),
        };
        let index = byte & mask;
        self.is_authority = index == NAME_INDEX;
        self.next = match index {
            0 if value => Next::Length(Text::Name),
            index if index == mask => Next::Index { value },
            _ => after_index(value),
        };
    }

    /// Starts a string with a known length.
    fn text(&mut self, text: Text) {
        if let Text::Name = text {
            self.is_authority = self.left == NAME.len();
        }
        self.next = match self.left {
            0 => after(text),
            _ => Next::Text(text),
        };
    }
}

fn after_index(value: bool) -> Next {
    match value {
        true => Next::Length(Text::Value),
        false => Next::Field,
    }
}

fn after(text: Text) -> Next {
    match text {
        Text::Name => Next::Length(Text::Value),
        Text::Value => Next::Field,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PREFACE_BYTES: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let [_, length @ ..] = u32::try_from(payload.len()).unwrap().to_be_bytes();
        let head = [&length[..], &[kind, flags, 0, 0, 0, 1]].concat();
        [&head, payload].concat()
    }

    /// Returns the bytes that reach the server when a client sends these frames. Checks that they do not depend
    /// on how the frames are split.
    fn received(frames: &[Vec<u8>]) -> Vec<u8> {
        let sent = [PREFACE_BYTES, &frames.concat()].concat();
        let mut whole = sent.clone();
        Authority::default().overwrite(&mut whole);
        for size in [1, 2, 7, 30] {
            let mut pieces = sent.clone();
            let mut authority = Authority::default();
            pieces
                .chunks_mut(size)
                .for_each(|piece| authority.overwrite(piece));
            assert_eq!(pieces, whole, "in pieces of {size} bytes");
        }
        whole.split_off(PREFACE_BYTES.len())
    }

    #[test]
    fn a_path_is_overwritten_and_nothing_else() {
        // gRPC's C core sends names and values in full, and adds them to the table.
        let fields = |authority: &[u8]| {
            let path = b"\x40\x05:path\x06/v1/Go";
            [path, &b"\x40\x0a:authority\x0d"[..], authority, b"\x83\x86"].concat()
        };
        let (sent, expected) = (fields(b"run%2Fswd.soc"), fields(b"xxxxxxxxxxxxx"));
        for flags in [0x4, 0x5] {
            let data = frame(0, 1, &sent);
            assert_eq!(
                received(&[frame(HEADERS, flags, &sent), data.clone()]),
                [frame(HEADERS, flags, &expected), data].concat()
            );
        }
        let (priority, split) = (b"\x00\x00\x00\x03\x10", 30);
        let frames = |fields: &[u8]| {
            let first = [priority, &fields[..split]].concat();
            [
                frame(HEADERS, PRIORITY, &first),
                frame(CONTINUATION, 0, &[]),
                frame(CONTINUATION, 0x4, &fields[split..]),
            ]
        };
        assert_eq!(received(&frames(&sent)), frames(&expected).concat());
    }

    #[test]
    fn an_indexed_name_and_a_huffman_coded_value_are_understood() {
        // `/a` has 11 bits when it is Huffman-coded.
        let sent = b"\x3f\xe1\x1f\x41\x82\x60\x7f\x7f\x05\x01b\x01\x81\x1f\x11\x81\x1f";
        let expected = b"\x3f\xe1\x1f\x41\x02xx\x7f\x05\x01b\x01\x01x\x11\x01x";
        assert_eq!(
            received(&[frame(HEADERS, 4, sent)]),
            frame(HEADERS, 4, expected)
        );
    }

    #[test]
    fn a_long_value_is_overwritten_to_its_end() {
        let fields = |value: u8| {
            let value = vec![value; 300];
            [b"\x41\x7f\xad\x01", &value[..], b"\x83\x0f\x2f\x01/"].concat()
        };
        assert_eq!(
            received(&[frame(HEADERS, 4, &fields(b'/'))]),
            frame(HEADERS, 4, &fields(b'x'))
        );
    }

    #[test]
    fn no_bytes_make_it_panic() {
        for first in 0..=255 {
            let all: Vec<_> = [first; 20].into_iter().chain(0..=255).collect();
            for flags in [0, PADDED, PRIORITY] {
                received(&[frame(HEADERS, flags, &all), frame(CONTINUATION, 4, &all)]);
            }
        }
    }
}
