//! Converts arbitrary bytes to text and back. A secret need not be valid UTF-8, but the template engine works on
//! strings.
//!
//! Each invalid byte becomes one of the last 256 characters of Unicode, which are for private use. If the data contains
//! such a character, each of its bytes is converted like an invalid one. So the result can always be converted back.

/// The first of the 256 escape characters. An invalid byte `n` becomes the character `FIRST + n`.
const FIRST: u32 = 0x10_FF00;
/// A character that [`to_text`] never returns, because the byte 0 is always valid UTF-8.
pub(super) const UNUSED: char = '\u{10FF00}';

pub(super) fn to_text(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for char in chunk.valid().chars() {
            if u32::from(char) < FIRST {
                text.push(char);
            } else {
                let mut buffer = [0; 4];
                text.extend(char.encode_utf8(&mut buffer).bytes().map(of_byte));
            }
        }
        text.extend(chunk.invalid().iter().copied().map(of_byte));
    }
    text
}

pub(super) fn from_text(text: &str) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(text.len());
    for char in text.chars() {
        // `FIRST` and the 255 characters after it are the last ones of Unicode.
        match u32::from(char).checked_sub(FIRST) {
            Some(byte) => bytes.push(byte as u8),
            None => bytes.extend_from_slice(char.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    bytes
}

fn of_byte(byte: u8) -> char {
    char::from_u32(FIRST + u32::from(byte)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_way_back_is_exact(bytes: Vec<u8>, text in "[a-z\u{10FF00}-\u{10FFFF}é]{0,9}") {
            prop_assert_eq!(from_text(&to_text(&bytes)), bytes);
            prop_assert_eq!(from_text(&to_text(text.as_bytes())), text.as_bytes());
        }

        #[test]
        fn text_stays_as_it_is(text in "[a-zé中]{0,9}") {
            prop_assert_eq!(to_text(text.as_bytes()), text);
        }
    }
}
