//! Implements `--join-once`: the settings of a node make it a member of a cluster only once.
//!
//! A service manager starts the daemon with the same settings at each boot. Without this, a node that has left would join
//! again with its old token, and one that had founded its cluster would found another one.

use std::{fs, io, path::PathBuf};

use tracing::warn;

use crate::{
    args::Run,
    late::{self, Awaited},
    member_marker, state_dir,
};

/// The name of the file that records the use of the settings. It stays when the node leaves.
const FILE: &str = "joined";
/// The number of characters at the end of a token that tell it from others. The remainder of the secret has 98 bits.
const TOKEN_END: usize = 6;

/// The record that the settings of a node have made it a member.
#[derive(Debug)]
pub(crate) struct JoinOnce {
    path: PathBuf,
    state_dir: PathBuf,
    /// The path of the [`member_marker`], if this daemon has one.
    marker: Option<PathBuf>,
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
            state_dir: args.state_dir.clone(),
            marker: member_marker::of_unit().map(PathBuf::from),
            token_end: token.chars().skip(skipped).collect(),
        })
    }

    /// Waits until the state directory of a member is mounted. Writes nothing to it.
    pub(crate) async fn wait_for_state(&self) {
        // This is checked only once, so deleting the marker does not make a waiting daemon create a cluster.
        let is_marked = self.marker.as_ref().is_some_and(|marker| marker.exists());
        late::wait(|| async {
            let is_mounted = state_dir::is_member(&self.state_dir) || self.path.exists();
            (is_marked && !is_mounted).then(|| Awaited::State(self.state_dir.clone()))
        })
        .await;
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
        if let Some(marker) = &self.marker
            && let Err(error) = member_marker::write(marker, &self.state_dir)
        {
            warn!(file = %marker.display(), %error, "cannot record the membership; without its state directory, this server would start as a new node");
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

    #[tokio::test]
    async fn only_a_member_waits_for_its_state_directory() {
        let temporary = tempfile::tempdir().unwrap();
        let root = temporary.path().canonicalize().unwrap();
        let [state, disk, marker] = ["state", "disk", "marker"].map(|name| root.join(name));
        let join_once = JoinOnce {
            path: state.join(FILE),
            state_dir: state.clone(),
            marker: Some(marker.clone()),
            token_end: String::new(),
        };
        let waits = async || {
            let wait = tokio::time::timeout(std::time::Duration::ZERO, join_once.wait_for_state());
            wait.await.is_err()
        };
        assert!(!waits().await, "a new server");
        fs::create_dir(&state).unwrap();
        join_once.record();
        assert!(!waits().await);

        fs::rename(&state, &disk).unwrap();
        assert!(waits().await, "a missing directory");
        fs::create_dir(&state).unwrap();
        assert!(waits().await, "an empty mount point");
        fs::create_dir(state_dir::certificates(&state)).unwrap();
        assert!(!waits().await, "a restored backup");

        fs::remove_dir_all(&state).unwrap();
        member_marker::remove(&marker, &root).unwrap();
        assert!(waits().await, "another node on this server has left");
        member_marker::remove(&marker, &state).unwrap();
        assert!(!waits().await, "this node has left");
    }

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
