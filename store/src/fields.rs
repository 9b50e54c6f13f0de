//! Reading a serialised message field by field.

use prost::{
    DecodeError, Message,
    encoding::{self, DecodeContext, WireType},
};

/// One field of a serialised message.
pub(crate) struct Field<'a> {
    pub(crate) tag: u32,
    wire_type: WireType,
    /// The bytes after the key.
    value: &'a [u8],
}

/// Calls `read` for each field of a message.
pub(crate) fn each<'a>(
    mut message: &'a [u8],
    mut read: impl FnMut(Field<'a>) -> Result<(), DecodeError>,
) -> Result<(), DecodeError> {
    while !message.is_empty() {
        let (tag, wire_type) = encoding::decode_key(&mut message)?;
        let rest = message;
        encoding::skip_field(wire_type, tag, &mut message, DecodeContext::default())?;
        let value = &rest[..rest.len() - message.len()];
        read(Field {
            tag,
            wire_type,
            value,
        })?;
    }
    Ok(())
}

impl<'a> Field<'a> {
    /// Returns the serialised message in this field.
    pub(crate) fn message(mut self) -> Result<&'a [u8], DecodeError> {
        encoding::check_wire_type(WireType::LengthDelimited, self.wire_type)?;
        encoding::decode_varint(&mut self.value)?;
        Ok(self.value)
    }

    /// Decodes this field as a part of `message`.
    pub(crate) fn merge_into(mut self, message: &mut impl Message) -> Result<(), DecodeError> {
        message.merge_field(
            self.tag,
            self.wire_type,
            &mut self.value,
            DecodeContext::default(),
        )
    }
}
