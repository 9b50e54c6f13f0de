//! The text with all that a client needs: `skep-key:HOST:PORT+HOST:PORT/KEYS`.
//!
//! The keys come last and have a checksum, so a text that was cut is noticed. The addresses can be edited.

use std::str::FromStr;

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};

use crate::{Key, PublicKey};

/// The largest number of addresses.
pub const MAX_ADDRESSES: usize = 16;

/// The length of the longest address, and of the longest text, in bytes.
const MAX_ADDRESS: usize = 260;
const MAX_TEXT: usize = 8192;

/// The number of characters for two keys and a checksum.
const KEYS_LENGTH: usize = 91;

/// The characters that mail programs and chats add inside of a long word.
const ADDED: &str = ">\\\u{ad}\u{200b}\u{200e}\u{200f}\u{2060}\u{feff}";

/// The use of a credential.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// It can only register a key, once.
    Invitation,
    /// It has the rights of a user.
    Key,
}

impl Kind {
    const ALL: [Self; 2] = [Self::Invitation, Self::Key];

    fn prefix(self) -> &'static str {
        match self {
            Self::Invitation => "skep-invitation:",
            Self::Key => "skep-key:",
        }
    }
}

/// An invitation, or the key of a user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Credential {
    /// Which of both it is.
    pub kind: Kind,
    /// `HOST:PORT` of the managers.
    pub addresses: Vec<String>,
    /// The key that all managers show.
    pub server: PublicKey,
    /// The key that the client shows.
    pub key: Key,
}

/// The reason why a text is no credential. It completes the sentence "The invitation …".
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unreadable {
    /// It has another start.
    #[error("is not valid: it must begin with skep-invitation: or skep-key:")]
    Other,
    /// Its end is missing.
    #[error("is truncated: its end is missing; copy all of it")]
    Cut,
    /// Its checksum is wrong, or the text has a second credential.
    #[error("is damaged: a character was changed or added; copy it again")]
    Damaged,
    /// One of its addresses cannot be read.
    #[error("has a wrong address: they have the form HOST:PORT, with + between them")]
    Address,
}

/// Whether a text is `HOST:PORT`, and can stand in a credential.
pub fn is_address(text: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-_:[]".contains(&byte);
    text.rsplit_once(':').is_some_and(|(host, port)| {
        (1..=MAX_ADDRESS).contains(&host.len())
            && host.bytes().all(is_plain)
            && (!host.contains(':') || host.starts_with('[') && host.ends_with(']'))
            && port.parse::<u16>().is_ok()
    })
}

impl Credential {
    /// Returns the text, which contains the private key.
    pub fn text(&self) -> String {
        let mut keys = [self.server.0, self.key.0].concat();
        keys.extend(crc32fast::hash(&keys).to_be_bytes());
        let (prefix, addresses) = (self.kind.prefix(), self.addresses.join("+"));
        format!("{prefix}{addresses}/{}", BASE64.encode(keys))
    }
}

impl FromStr for Credential {
    type Err = Unreadable;

    /// Finds the credential in a pasted text, such as one in quotes or after `SWARM_KEY=`. Its checksum makes that safe.
    ///
    /// Inside of it, this ignores what a mail program or a chat adds: blanks, line ends, `>`, `\` and invisible characters.
    fn from_str(text: &str) -> Result<Self, Unreadable> {
        let is_kept = |letter: &char| !letter.is_whitespace() && !ADDED.contains(*letter);
        let text = String::from_iter(text.chars().filter(is_kept).take(MAX_TEXT));
        let lower = text.to_ascii_lowercase();
        let mut found = Kind::ALL.into_iter().flat_map(|kind| {
            let starts = lower.match_indices(kind.prefix());
            starts.map(move |(start, prefix)| (kind, start + prefix.len()))
        });
        let (kind, start) = found.next().ok_or(Unreadable::Other)?;
        if found.next().is_some() {
            return Err(Unreadable::Damaged);
        }
        let is_closing = |letter: char| !letter.is_ascii_alphanumeric() && !"-_".contains(letter);
        let (addresses, keys) = text[start..]
            .trim_end_matches(is_closing)
            .split_once('/')
            .filter(|(_, keys)| keys.len() >= KEYS_LENGTH)
            .ok_or(Unreadable::Cut)?;
        let keys = &keys.as_bytes()[..KEYS_LENGTH];
        let keys = BASE64.decode(keys).unwrap_or_default();
        let (keys, checksum) = keys.split_last_chunk().ok_or(Unreadable::Damaged)?;
        let is_whole = crc32fast::hash(keys) == u32::from_be_bytes(*checksum);
        let (true, ([server, key], [])) = (is_whole, keys.as_chunks()) else {
            return Err(Unreadable::Damaged);
        };
        let addresses = Vec::from_iter(addresses.split('+').map(str::to_owned));
        if addresses.len() > MAX_ADDRESSES || !addresses.iter().all(|text| is_address(text)) {
            return Err(Unreadable::Address);
        }
        Ok(Self {
            kind,
            addresses,
            server: PublicKey(*server),
            key: Key(*key),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn invitation() -> Credential {
        Credential {
            kind: Kind::Invitation,
            addresses: vec!["a.example:4244".into(), "[2001:db8::1]:4244".into()],
            server: Key([1; 32]).public(),
            key: Key([2; 32]),
        }
    }

    #[test]
    fn each_pasted_form_is_read() {
        let text = invitation().text();
        let (start, end) = text.split_at(72);
        for text in [
            text.clone(),
            format!("\"{text}\""),
            format!("“{text}”."),
            format!("<{text}>"),
            format!("Run `swarmctl login '{text}'` today"),
            format!("export SWARM_KEY={text} # for CI"),
            format!("{{\"credential\":\"{text}\",\"name\":\"a\"}}"),
            format!("> {start}\n> {end}"),
            format!("{start}\\\n\u{200b}{end}"),
            text.replacen('s', "S", 1),
            format!("\u{feff}  {text}\r\n\r\n"),
            format!("\t{start}\r\n {end}\u{a0}"),
        ] {
            assert_eq!(text.parse(), Ok(invitation()));
        }
    }

    #[test]
    fn each_cut_and_each_changed_character_of_the_keys_is_named() {
        let text = invitation().text();
        let read = |text: &str| text.parse::<Credential>().unwrap_err();
        for end in Kind::Invitation.prefix().len()..text.len() {
            assert_eq!(read(&text[..end]), Unreadable::Cut, "{end}");
        }
        for at in text.len() - KEYS_LENGTH..text.len() {
            let other = if &text[at..=at] == "A" { "B" } else { "A" };
            let changed = format!("{}{other}{}", &text[..at], &text[at + 1..]);
            assert_eq!(read(&changed), Unreadable::Damaged, "{at}");
        }
        assert_eq!(read(&format!("{text} {text}")), Unreadable::Damaged);
        assert_eq!(
            read(&format!("'{}'", &text[..text.len() - 1])),
            Unreadable::Cut
        );
        assert_eq!(read(&text[1..]), Unreadable::Other);
        assert_eq!(read(&text.replace(":4244+", "+")), Unreadable::Address);
    }

    #[test]
    fn the_private_key_is_not_shown() {
        assert!(format!("{:?}", invitation()).contains("key: Key { .. }"));
    }
}
