//! Encodes and decodes the messages of calls. This differs from tonic's own codec in three ways, which all
//! save memory:
//!
//! - A decoded message owns its bytes. With tonic's codec, the payload of a config would be a slice of the
//!   receive buffer, and would keep the whole buffer in memory for as long as it is stored.
//! - The buffers start with the size of common messages, because each call creates two.
//! - A buffer grows to the size of a larger message at once. A stream keeps its buffer until it ends.

use std::marker::PhantomData;

use bytes::Buf as _;
use prost::Message;
use tonic::{
    Status,
    codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
};

/// The initial size of a buffer in bytes. tonic's default is 8 KiB.
const BUFFER_BYTES: usize = 512;
/// Waiting messages of a stream are sent together up to this number of bytes. This is tonic's default.
const YIELD_BYTES: usize = 32 * 1024;

/// The codec of all calls. The documentation of this module says why it exists.
#[derive(Debug)]
pub struct OwnCodec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for OwnCodec<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T, U> Codec for OwnCodec<T, U>
where
    T: Message + Send + 'static,
    U: Message + Default + Send + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = OwnEncoder<T>;
    type Decoder = OwnDecoder<U>;

    fn encoder(&mut self) -> Self::Encoder {
        OwnEncoder(PhantomData)
    }

    fn decoder(&mut self) -> Self::Decoder {
        OwnDecoder(PhantomData)
    }
}

fn settings() -> BufferSettings {
    BufferSettings::new(BUFFER_BYTES, YIELD_BYTES)
}

/// Encodes messages into a buffer that grows once.
#[derive(Debug)]
pub struct OwnEncoder<T>(PhantomData<T>);

impl<T: Message> Encoder for OwnEncoder<T> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, message: T, buf: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buf.reserve(message.encoded_len());
        let encoded = message.encode(buf);
        encoded.map_err(|err| Status::internal(err.to_string()))
    }

    fn buffer_settings(&self) -> BufferSettings {
        settings()
    }
}

/// Decodes messages that share no memory with the buffer.
#[derive(Debug)]
pub struct OwnDecoder<U>(PhantomData<U>);

impl<U: Message + Default> Decoder for OwnDecoder<U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, buf: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        let message = buf.copy_to_bytes(buf.remaining());
        // Decoding from a slice copies the payloads.
        let message = U::decode(&*message).map_err(|err| Status::internal(err.to_string()))?;
        Ok(Some(message))
    }

    fn buffer_settings(&self) -> BufferSettings {
        settings()
    }
}

#[cfg(test)]
mod tests {
    use std::{
        pin::pin,
        task::{Context, Poll, Waker},
    };

    use bytes::{BufMut as _, Bytes, BytesMut};
    use http_body_util::Full;
    use tonic::codec::Streaming;

    use super::*;
    use crate::v1::ConfigSpec;

    #[test]
    fn payloads_do_not_hold_the_buffer_that_they_came_in() {
        let spec = ConfigSpec {
            data: Bytes::from_static(&[7; 100]),
            ..Default::default()
        };
        let mut body = BytesMut::new();
        for _ in 0..2 {
            body.put_u8(0);
            body.put_u32(spec.encoded_len() as u32);
            spec.encode(&mut body).unwrap();
        }
        let decoder = OwnCodec::<ConfigSpec, ConfigSpec>::default().decoder();
        let body = Full::new(body.freeze());
        let mut stream = Streaming::new_request(decoder, body, None, None);
        let mut context = Context::from_waker(Waker::noop());
        let next = pin!(stream.message()).poll(&mut context);
        let Poll::Ready(Ok(Some(decoded))) = next else {
            panic!("the body is there");
        };
        assert_eq!(decoded, spec);
        assert!(
            decoded.data.is_unique(),
            "the message must not share the receive buffer"
        );
    }
}
