//! The value of the label that keeps containers from link-local addresses.

use super::values::Value;

/// The stacks whose containers are blocked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Block {
    /// None.
    #[default]
    Off,
    /// Those that a user may deploy who is not an admin of the whole cluster.
    Deployers,
    /// All.
    Stacks,
}

impl Block {
    /// The values of the label.
    pub const WORDS: [&str; 3] = ["off", "deployers", "stacks"];

    /// Returns the value of the label.
    pub fn word(self) -> &'static str {
        Self::WORDS[self as usize]
    }
}

impl Value for Block {
    const FORM: &'static str = "one of off, deployers, stacks";

    fn parse(text: &str) -> Result<Self, String> {
        let mut all = [Self::Off, Self::Deployers, Self::Stacks].into_iter();
        all.find(|block| block.word() == text)
            .ok_or_else(|| format!("'{text}' is not {}", Self::FORM))
    }
}
