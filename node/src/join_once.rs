//! Implements `--join-once`: the settings of a node make it a member of a cluster only once.
//!
//! A service manager starts the daemon with the same settings at each boot. Without this, a node that has left would join
//! again with its old token, and one that had founded its cluster would found another one.

use std::{fs, io, path::PathBuf};

use tracing::warn;

use crate::{args::Run, state_dir};

/// The name of the file that records the use of the settings. It stays when the node leaves.
const FILE: &str = "joined";
/// The number of characters at the end of a token that tell it from others. The remainder of the secret has 98 bits.
const TOKEN_END: usize = 6;

/// The record that the settings of a node have made it a member.
#[derive(Debug)]
pub(crate) struct JoinOnce {
    path: PathBuf,
    /// The end of the configured token. It is empty if there is no token.
    token_end: String,
}

impl JoinOnce {
    /// Returns the record of a node that has the option.
    pub(crate) fn new(args: &Run) -> Option<Self> {
        let token = args.join_token.as_deref().unwrap_or_default().trim();
        let skipped = token.chars().count().saturating_sub(TOKEN_END);
        args.join_once.then(|| Self {
            path: args.state_dir.join(FILE),
            token_end: token.chars().skip(skipped).collect(),
        })
    }

    /// Whether a node that is not a member must stay out. If so, logs how it can join.
    pub(crate) fn stays_out(&self) -> bool {
        let is_used = match fs::read_to_string(&self.path) {
            Ok(recorded) => !is_new_token(&self.token_end, &recorded),
            Err(error) => error.kind() != io::ErrorKind::NotFound,
        };
        if is_used {
            warn!(
                file = %self.path.display(),
                "this node has left its cluster and stays out; to join or found one, run `swarmctl cluster setup`, or \
                 delete this file and start swarmd again"
            );
        }
        is_used
    }

    /// Records that the node is a member.
    pub(crate) fn record(&self) {
        if let Err(error) = state_dir::write(&self.path, format!("{}\n", self.token_end)) {
            warn!(file = %self.path.display(), %error, "cannot record the membership; after leaving, this node may join again");
        }
    }
}

/// Whether the user has configured another token since the record was written. A damaged record proves nothing.
fn is_new_token(token_end: &str, recorded: &str) -> bool {
    let recorded = recorded.strip_suffix('\n');
    !token_end.is_empty() && recorded.is_some_and(|recorded| recorded != token_end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_another_token_is_a_wish_to_join_again() {
        for (token_end, recorded, is_new) in [
            ("abcdef", "abcdef\n", false),
            ("abcdef", "uvwxyz\n", true),
            ("abcdef", "\n", true),
            ("", "\n", false),
            ("", "abcdef\n", false),
            ("abcdef", "abc", false),
            ("abcdef", "", false),
        ] {
            assert_eq!(
                is_new_token(token_end, recorded),
                is_new,
                "{token_end} {recorded:?}"
            );
        }
    }
}
