//! The harm that a deploy does only with the consent of its user.

use std::collections::BTreeSet;

use crate::Error;

/// A kind of harm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Harm {
    /// A published port bypasses the protection of a route.
    Bypass,
    /// An adopted service gets other settings or files than its container has.
    Change,
    /// A service loses files that are not part of a release.
    Deletion,
    /// A rollback replaces a password or an allow-list.
    OldProtection,
    /// An unset variable empties a value.
    Unset,
}

impl Harm {
    /// Returns the flag that accepts it.
    pub fn flag(self) -> &'static str {
        match self {
            Self::Bypass => "--allow-bypass",
            Self::Change => "--allow-change",
            Self::Deletion => "--allow-delete",
            Self::OldProtection => "--allow-old-protection",
            Self::Unset => "--allow-unset",
        }
    }

    pub(crate) fn loss(self, text: String) -> Loss {
        Loss { harm: self, text }
    }
}

/// A harmful effect of a plan.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Loss {
    /// Its kind.
    pub harm: Harm,
    /// The effect, and the way to avoid it.
    pub text: String,
}

impl Loss {
    /// Returns the text together with its flag.
    pub fn refusal(&self) -> String {
        format!("{}. To deploy anyway, add {}", self.text, self.harm.flag())
    }
}

/// Checks that there are no losses.
///
/// # Errors
/// Names each loss.
pub fn refuse(losses: &BTreeSet<Loss>) -> Result<(), Error> {
    match losses.is_empty() {
        true => Ok(()),
        false => Err(Error::mistakes(losses.iter().map(Loss::refusal).collect())),
    }
}
