//! Accepts request targets that people write by hand, such as `/services?filters={"name":["web"]}`.
//!
//! Engines accept quotes and other special characters there, but hyper refuses them before a handler runs. So they are
//! percent-encoded while they are read.

use std::{
    collections::VecDeque,
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The number of bytes of a header line that are examined.
const MAX_LINE: usize = 64;

/// A connection whose request lines have only characters that a URI may have.
pub struct RawTargets<S> {
    stream: S,
    position: Position,
    /// Bytes that were read and encoded, but did not fit into the caller's buffer.
    rest: VecDeque<u8>,
}

/// The place in the requests of a connection that the next byte belongs to.
#[derive(Debug, PartialEq)]
enum Position {
    RequestLine {
        has_begun: bool,
    },
    /// Contains the start of the current line in lower case, and the length of the body if that is known already.
    Headers {
        line: Vec<u8>,
        body: Option<u64>,
    },
    Body {
        left: u64,
    },
    /// The end of the request is not certain, so nothing more is changed.
    Unknown,
}

impl Position {
    const START: Self = Self::RequestLine { has_begun: false };

    /// Appends the encoded form of `input` to `output`.
    fn encode(&mut self, mut input: &[u8], output: &mut VecDeque<u8>) {
        while let Some(&byte) = input.first() {
            let mut length = 1;
            match self {
                Self::Unknown => length = input.len(),
                Self::Body { left } => {
                    length = input
                        .len()
                        .min(usize::try_from(*left).unwrap_or(usize::MAX));
                    *left -= length as u64;
                    if *left == 0 {
                        *self = Self::START;
                    }
                }
                Self::RequestLine { has_begun: true } if byte == b'\n' => {
                    *self = Self::Headers {
                        line: Vec::new(),
                        body: None,
                    };
                }
                Self::RequestLine { has_begun } => {
                    *has_begun |= !b"\r\n".contains(&byte);
                    if !byte.is_ascii() || b"\"#<>\\^`{|}".contains(&byte) {
                        output.extend(percent_encoding::percent_encode_byte(byte).as_bytes());
                        input = &input[1..];
                        continue;
                    }
                }
                Self::Headers { line, body } if byte == b'\n' => {
                    *self = Self::after_header(line, *body)
                }
                Self::Headers { line, .. } if line.len() < MAX_LINE => {
                    line.push(byte.to_ascii_lowercase())
                }
                Self::Headers { .. } => {}
            }
            output.extend(&input[..length]);
            input = &input[length..];
        }
    }

    fn after_header(line: &[u8], body: Option<u64>) -> Self {
        let next = |body| Self::Headers {
            line: Vec::new(),
            body,
        };
        let text = String::from_utf8_lossy(line);
        match (text.trim_end().split_once(':'), body) {
            (None, None | Some(0)) if text.trim_end().is_empty() => Self::START,
            (None, Some(left)) if text.trim_end().is_empty() => Self::Body { left },
            (Some(("content-length", length)), None) if line.len() < MAX_LINE => length
                .trim()
                .parse()
                .map_or(Self::Unknown, |length| next(Some(length))),
            (Some(("content-length" | "transfer-encoding" | "upgrade", _)), _) => Self::Unknown,
            _ => next(body),
        }
    }
}

impl<S> RawTargets<S> {
    /// Wraps a connection from which nothing was read yet.
    pub fn new(stream: S) -> Self {
        Self {
            stream,
            position: Position::START,
            rest: VecDeque::new(),
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for RawTargets<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.rest.is_empty() {
            let start = buffer.filled().len();
            ready!(Pin::new(&mut this.stream).poll_read(cx, buffer))?;
            if this.position == Position::Unknown {
                return Poll::Ready(Ok(()));
            }
            this.position
                .encode(&buffer.filled()[start..], &mut this.rest);
            buffer.set_filled(start);
        }
        let length = this.rest.len().min(buffer.remaining());
        buffer.put_slice(&this.rest.make_contiguous()[..length]);
        this.rest.drain(..length);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for RawTargets<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, data)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn encode(input: &[u8], piece: usize) -> Vec<u8> {
        let (mut position, mut output) = (Position::START, VecDeque::new());
        input
            .chunks(piece)
            .for_each(|it| position.encode(it, &mut output));
        output.into()
    }

    proptest! {
        #[test]
        fn each_request_line_is_encoded_and_nothing_else(body in "[\"{a\r\n]{0,20}", piece in 1..50_usize) {
            let request = |target| {
                format!("POST {target} HTTP/1.1\r\nX: \"a\"\r\nContent-Length: {}\r\n\r\n{body}", body.len()).repeat(2)
            };
            let encoded = encode(request("/a?f={\"ä\":[]}").as_bytes(), piece);
            prop_assert_eq!(String::from_utf8(encoded).unwrap(), request("/a?f=%7B%22%C3%A4%22:[]%7D"));
        }

        #[test]
        fn a_stream_of_unknown_length_is_not_changed(data in any::<Vec<u8>>(), piece in 1..50_usize) {
            for header in ["Upgrade: tcp", "Transfer-Encoding: chunked", "Content-Length: x"] {
                let request = [format!("POST /a HTTP/1.1\r\n{header}\r\n\r\n").as_bytes(), &data].concat();
                prop_assert_eq!(encode(&request, piece), request);
            }
        }
    }
}
