//! Finds JSON syntax errors and reports them with Go's messages.

use std::fmt::Write as _;

/// The token that the parser expects next.
#[derive(Clone, Copy)]
enum Expected {
    Value,
    /// After `[`.
    ValueOrEnd,
    Key,
    /// After `{`.
    KeyOrEnd,
    Colon,
    /// After a value inside of an object or list.
    CommaOrEnd,
}

/// The maximum nesting depth of lists and objects.
const MAX_DEPTH: usize = 10_000;

struct Scanner<'a> {
    rest: &'a [u8],
}

/// Returns Go's message for the first syntax error, if there is one. Checks only the first JSON value in `text`.
pub(super) fn mistake(text: &[u8]) -> Option<String> {
    Scanner { rest: text }.value().err()
}

impl Scanner<'_> {
    /// Consumes and returns the next byte.
    fn next(&mut self) -> Result<u8, String> {
        let (first, rest) = self.rest.split_first().ok_or("unexpected EOF")?;
        self.rest = rest;
        Ok(*first)
    }

    fn skip(&mut self, is_skipped: impl Fn(u8) -> bool) {
        let length = self.rest.iter().take_while(|byte| is_skipped(**byte));
        self.rest = &self.rest[length.count()..];
    }

    fn value(&mut self) -> Result<(), String> {
        let mut opened = Vec::new();
        let mut expected = Expected::Value;
        loop {
            if opened.len() > MAX_DEPTH {
                return Err("exceeded max depth".to_owned());
            }
            self.skip(|byte| matches!(byte, b' ' | b'\t' | b'\r' | b'\n'));
            let byte = self.next()?;
            let has_ended = match (expected, byte) {
                (Expected::KeyOrEnd, b'}') | (Expected::ValueOrEnd, b']') => true,
                (Expected::Key | Expected::KeyOrEnd, b'"') => {
                    self.string()?;
                    expected = Expected::Colon;
                    continue;
                }
                (Expected::Key | Expected::KeyOrEnd, _) => {
                    return Err(invalid(byte, "looking for beginning of object key string"));
                }
                (Expected::Colon, b':') => {
                    expected = Expected::Value;
                    continue;
                }
                (Expected::Colon, _) => return Err(invalid(byte, "after object key")),
                (Expected::CommaOrEnd, _) => {
                    let (end, next, place) = match opened.last() {
                        Some(b'{') => (b'}', Expected::Key, "after object key:value pair"),
                        _ => (b']', Expected::Value, "after array element"),
                    };
                    if byte == b',' {
                        expected = next;
                        continue;
                    }
                    if byte != end {
                        return Err(invalid(byte, place));
                    }
                    true
                }
                (Expected::Value | Expected::ValueOrEnd, b'{') => {
                    opened.push(byte);
                    expected = Expected::KeyOrEnd;
                    continue;
                }
                (Expected::Value | Expected::ValueOrEnd, b'[') => {
                    opened.push(byte);
                    expected = Expected::ValueOrEnd;
                    continue;
                }
                (Expected::Value | Expected::ValueOrEnd, _) => {
                    self.scalar(byte)?;
                    false
                }
            };
            if has_ended {
                opened.pop();
            }
            if opened.is_empty() {
                return Ok(());
            }
            expected = Expected::CommaOrEnd;
        }
    }

    /// Consumes a string, a number or a keyword that begins with `first`.
    fn scalar(&mut self, first: u8) -> Result<(), String> {
        match first {
            b'"' => self.string(),
            b'-' | b'0'..=b'9' => self.number(first),
            b't' => self.word("true"),
            b'f' => self.word("false"),
            b'n' => self.word("null"),
            _ => Err(invalid(first, "looking for beginning of value")),
        }
    }

    /// Consumes the remainder of a string.
    fn string(&mut self) -> Result<(), String> {
        loop {
            match self.next()? {
                b'"' => return Ok(()),
                b'\\' => match self.next()? {
                    b'b' | b'f' | b'n' | b'r' | b't' | b'\\' | b'/' | b'"' => (),
                    b'u' => {
                        for _ in 0..4 {
                            let digit = self.next()?;
                            if !digit.is_ascii_hexdigit() {
                                return Err(invalid(digit, "in \\u hexadecimal character escape"));
                            }
                        }
                    }
                    byte => return Err(invalid(byte, "in string escape code")),
                },
                byte @ ..b' ' => return Err(invalid(byte, "in string literal")),
                _ => (),
            }
        }
    }

    /// Consumes the remainder of a number. After a leading zero only a fraction or an exponent can follow.
    fn number(&mut self, first: u8) -> Result<(), String> {
        let first = match first {
            b'-' => self.digit("in numeric literal")?,
            digit => digit,
        };
        if first != b'0' {
            self.skip(|byte| byte.is_ascii_digit());
        }
        if self.rest.first() == Some(&b'.') {
            self.next()?;
            self.digit("after decimal point in numeric literal")?;
            self.skip(|byte| byte.is_ascii_digit());
        }
        if let Some(b'e' | b'E') = self.rest.first() {
            self.next()?;
            if let Some(b'+' | b'-') = self.rest.first() {
                self.next()?;
            }
            self.digit("in exponent of numeric literal")?;
            self.skip(|byte| byte.is_ascii_digit());
        }
        Ok(())
    }

    fn digit(&mut self, place: &str) -> Result<u8, String> {
        let byte = self.next()?;
        if byte.is_ascii_digit() {
            Ok(byte)
        } else {
            Err(invalid(byte, place))
        }
    }

    /// Consumes the remainder of a keyword whose first letter has been read.
    fn word(&mut self, word: &str) -> Result<(), String> {
        for expected in word.bytes().skip(1) {
            let byte = self.next()?;
            if byte != expected {
                let expected = char::from(expected);
                let place = format!("in literal {word} (expecting '{expected}')");
                return Err(invalid(byte, &place));
            }
        }
        Ok(())
    }
}

/// Returns the message for an unexpected byte. Like Go, it shows only one byte of a multi-byte character.
fn invalid(byte: u8, place: &str) -> String {
    let mut message = "invalid character ".to_owned();
    let written = match byte {
        b'\'' => write!(message, r"'\''"),
        b'"' => write!(message, "'\"'"),
        b'\\' => write!(message, r"'\\'"),
        b'\n' => write!(message, r"'\n'"),
        b'\r' => write!(message, r"'\r'"),
        b'\t' => write!(message, r"'\t'"),
        ..b' ' | 0x7f => write!(message, r"'\x{byte:02x}'"),
        0x80..0xa0 => write!(message, r"'\u{byte:04x}'"),
        _ => write!(message, "'{}'", char::from(byte)),
    };
    written.expect("a string takes all that is written to it");
    message + " " + place
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mistakes_are_named_as_go_names_them() {
        for (text, expected) in [
            ("xx", "invalid character 'x' looking for beginning of value"),
            (
                "{bad",
                "invalid character 'b' looking for beginning of object key string",
            ),
            (
                r#"{"a":1,}"#,
                "invalid character '}' looking for beginning of object key string",
            ),
            (r#"{"a" 1}"#, "invalid character '1' after object key"),
            (
                r#"{"a":1 "b"}"#,
                "invalid character '\"' after object key:value pair",
            ),
            ("[1 2]", "invalid character '2' after array element"),
            (
                "[1,]",
                "invalid character ']' looking for beginning of value",
            ),
            ("[1}", "invalid character '}' after array element"),
            ("\"a\nb\"", r"invalid character '\n' in string literal"),
            (r#""\x""#, "invalid character 'x' in string escape code"),
            (
                r#""\u00g0""#,
                r"invalid character 'g' in \u hexadecimal character escape",
            ),
            (
                "[tru]",
                "invalid character ']' in literal true (expecting 'e')",
            ),
            ("-a", "invalid character 'a' in numeric literal"),
            (
                "1.x",
                "invalid character 'x' after decimal point in numeric literal",
            ),
            (
                "1ex",
                "invalid character 'x' in exponent of numeric literal",
            ),
            ("[01]", "invalid character '1' after array element"),
            (
                "\u{e4}",
                "invalid character 'Ã' looking for beginning of value",
            ),
            (
                "\0",
                r"invalid character '\x00' looking for beginning of value",
            ),
            ("{", "unexpected EOF"),
            ("\"a", "unexpected EOF"),
        ] {
            assert_eq!(
                mistake(text.as_bytes()).as_deref(),
                Some(expected),
                "{text:?}"
            );
        }
    }

    #[test]
    fn correct_json_has_no_mistake() {
        for text in [
            "0",
            " [ ] ",
            "{}",
            r#"{"a":[1,-0.5e+7,{"b":null}],"c":"\u00e4\n"}"#,
            "true}",
            "[[],{}]",
        ] {
            assert_eq!(mistake(text.as_bytes()), None, "{text:?}");
        }
        assert_eq!(mistake(&[b'['; 10_000]).as_deref(), Some("unexpected EOF"));
        let too_deep = Some("exceeded max depth");
        assert_eq!(mistake(&[b'['; 100_000]).as_deref(), too_deep);
    }
}
