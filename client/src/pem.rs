//! PEM files as people save them.

const BYTE_ORDER_MARK: char = '\u{feff}';

/// Returns the text without byte order marks, carriage returns, indentation and empty lines.
///
/// # Errors
/// Names the cause and the remedy if this is no text, or if it contains an encrypted key.
pub fn clean(file: &[u8]) -> Result<Vec<u8>, String> {
    match file {
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => {
            return Err("it is UTF-16; save it as UTF-8".to_owned());
        }
        [0x30, 0x81 | 0x82, ..] => {
            return Err(
                "it is binary (DER or PKCS #12); convert it to PEM with openssl".to_owned(),
            );
        }
        _ => {}
    }
    let text = String::from_utf8_lossy(file).replace(BYTE_ORDER_MARK, "");
    if text.contains("BEGIN ENCRYPTED PRIVATE KEY") || text.contains("Proc-Type: 4,ENCRYPTED") {
        return Err(
            "the key is encrypted; decrypt it with: openssl pkey -in FILE -out NEW".to_owned(),
        );
    }
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    Ok(lines
        .flat_map(|line| [line, "\n"])
        .collect::<String>()
        .into())
}

/// Returns the cause and the remedy for the text of a TLS error, if they are not obvious from it.
pub fn explain(error: &str) -> Option<&'static str> {
    error.contains("UnsupportedCertVersion").then_some(
        "it is an X.509 version 1 certificate; issue it again with an extension, such as extendedKeyUsage",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_from_any_editor_is_the_same_as_a_clean_one() {
        let plain = "-----BEGIN X-----\nAAAA\n-----END X-----\n";
        let saved = format!("\u{feff}{}\r\n", plain.replace('\n', " \r\n\r\n  "));
        assert_eq!(
            clean(saved.repeat(2).as_bytes()).unwrap(),
            plain.repeat(2).as_bytes()
        );
    }

    #[test]
    fn a_file_that_cannot_work_names_its_cause() {
        for (file, cause) in [
            (&b"\xff\xfe-\0"[..], "UTF-16"),
            (b"\x30\x82\x01", "binary"),
            (b"-----BEGIN ENCRYPTED PRIVATE KEY-----", "encrypted"),
            (
                b"-----BEGIN EC PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED",
                "encrypted",
            ),
        ] {
            assert!(clean(file).unwrap_err().contains(cause), "{cause}");
        }
    }
}
