//! The loss that a user accepts by answering the question of a command.

use std::fs;

use super::{
    disk::{self, Found, Place},
    ledger::Content,
};

/// A command, and all that it has printed up to its question.
#[derive(Clone, Debug)]
pub(super) struct Announcement {
    pub words: Vec<String>,
    pub text: String,
    /// The content of its archive at the start. A second user may replace that file.
    pub archive: Option<Content>,
}

/// Returns the content of the volume's archive that a command names.
pub(super) fn archive(words: &[&str]) -> Option<Content> {
    let file = words
        .iter()
        .find(|word| word.starts_with("shop_") && word.ends_with(".tar"))?;
    Some(Content::find(&fs::read(file).ok()?).unwrap_or(Content::Empty))
}

impl Announcement {
    pub fn has(&self, word: &str) -> bool {
        self.words.iter().any(|own| own == word)
    }

    /// Whether the user has read a phrase, outside of warnings and notes about what stays.
    pub fn names(&self, phrase: &str) -> bool {
        let mut lines = self
            .text
            .lines()
            .filter(|line| !line.starts_with("warning:") && !line.contains(" stays, "));
        lines.any(|line| line.contains(phrase))
    }

    /// Whether the user has learnt that the volumes of a group will be from different moments.
    pub fn warns_of_mixing(&self) -> bool {
        self.text.contains(" belongs with ")
    }

    /// Whether the command may give this content to a volume, as far as its arguments tell.
    pub fn allows(&self, volume: &str, content: Content) -> bool {
        let point = || {
            disk::scan()
                .into_iter()
                .find(|found| found.volume == volume && self.names_point(found))
                .map(|found| match content {
                    Content::Damaged => found.content,
                    // If this point was also the newest one, the revert may have read that intact copy of it.
                    _ => Content::before_damage(&found.dir),
                })
        };
        let promised = self
            .archive
            .or_else(point)
            .or(self.has("--empty").then_some(Content::Empty));
        promised.is_none_or(|promised| promised == content)
    }

    fn names_point(&self, found: &Found) -> bool {
        matches!(&found.place, Place::Standby { point: Some(id), .. } if self.words.iter().any(|word| word.len() >= 12 && id.starts_with(word)))
    }

    /// Whether the user has given up the writes of a copy.
    pub fn gives_up(&self, found: &Found) -> bool {
        let on_node = |name: &str| self.names(&format!("{name} on {}", found.node));
        match &found.place {
            _ if self.has("--point") => self.names_point(found),
            Place::Standby { .. } if self.has("--standby") => {
                self.names(&found.volume) && on_node("")
            }
            _ if self.has("--standby") => false,
            // A command that names no copy removes the whole volume.
            Place::Standby { .. } => {
                self.has("--volumes") || self.has("--all") || self.names("its standby")
            }
            Place::Volume(name) if self.has("prune") => self.has("--all") && on_node(name),
            Place::Volume(name) => {
                ["rm", "import", "--empty"]
                    .iter()
                    .any(|word| self.has(word))
                    && on_node(name)
            }
            Place::Staged => false,
        }
    }
}
