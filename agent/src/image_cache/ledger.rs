//! The record of the images that deploys have brought to this node. Images from before or from others are not in it.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    time::SystemTime,
};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use skep_model::{image::Reference, team::images::digits};
use skep_proto::Timestamp;
use skep_proto_internal::image_cache::SweepImagesCall;
use tokio::task::spawn_blocking;
use tracing::warn;

use crate::disk;

/// The seconds for which a new image stays. Its deploy may still be pulling others.
const GRACE: i64 = 600;
const MAX_PULLS: usize = 64;
const MAX_FILE: u64 = 16 << 20;

/// An image of an executor.
#[derive(Clone, Debug, Default)]
pub(crate) struct Listed {
    pub id: String,
    pub names: Vec<String>,
    /// Those by which registries know it.
    pub digests: Vec<String>,
    pub bytes: u64,
    pub has_container: bool,
    /// Whether only Skep can have put it there, and could get it again.
    pub is_cached: bool,
}

/// The stacks that may run a local image without asking its registry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Access {
    Open,
    Only(BTreeSet<String>),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    /// In seconds since 1970.
    added: i64,
    /// A name in another repository is the user's own.
    repositories: BTreeSet<String>,
    access: Access,
}

/// A pull with credentials whose image has no entry yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Pull {
    pub reference: String,
    /// The IDs of the images that the executor has had before.
    pub before: Vec<String>,
    pub began: SystemTime,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Ledger {
    /// The entries, by the IDs of their images.
    images: BTreeMap<String, Entry>,
    /// The newest pulls that are under way or were interrupted.
    pulls: Vec<Pull>,
}

pub(super) fn now() -> i64 {
    Timestamp::from(SystemTime::now()).seconds
}

fn repository(reference: &str) -> Option<String> {
    Reference::parse(reference).map(|image| format!("{}/{}", image.registry(), image.repository()))
}

impl Listed {
    fn is_named_by(&self, reference: &str) -> bool {
        let parsed = Reference::parse(reference);
        let hex = parsed
            .and_then(|image| image.digest?.strip_prefix("sha256:"))
            .or(digits(reference));
        let mut names = self.names.iter().filter_map(|name| Reference::parse(name));
        let has_digest = |hex: &str| {
            let mut digests = self.digests.iter().chain([&self.id]);
            digests.any(|digest| digest.trim_start_matches("sha256:").starts_with(hex))
        };
        // An engine has the ID of a cluster's image as its tag.
        hex.is_some_and(has_digest)
            || names.any(|name| {
                name.tag.is_some() && name.tag == hex
                    || parsed.is_some_and(|image| image.to_string() == name.to_string())
            })
    }
}

impl Ledger {
    pub fn is_empty(&self) -> bool {
        self.images.is_empty()
    }

    /// Notes that a deploy uses an image. `access` is set if the image has just arrived.
    pub fn note(&mut self, id: String, reference: &str, access: Option<Access>) {
        if let Some(access) = access {
            let (added, repositories) = (now(), BTreeSet::new());
            self.images.entry(id.clone()).or_insert(Entry {
                added,
                repositories,
                access,
            });
        }
        if let Some(entry) = self.images.get_mut(&id) {
            entry.repositories.extend(repository(reference));
        }
    }

    pub fn pulls(&self) -> &[Pull] {
        &self.pulls
    }

    pub fn begin(&mut self, pull: Pull) {
        self.pulls.insert(0, pull);
        self.pulls.truncate(MAX_PULLS);
    }

    /// Ends a pull. `id` is the image that has its reference now.
    pub fn end(&mut self, pull: &Pull, id: Option<String>) {
        self.pulls.retain(|other| other != pull);
        if let Some(id) = id {
            let access = (!pull.before.contains(&id)).then(|| Access::Only(BTreeSet::new()));
            self.note(id, &pull.reference, access);
        }
    }

    /// Notes that a stack has pulled an image.
    pub fn allow(&mut self, id: &str, stack: String) {
        if let Some(Access::Only(stacks)) = self.images.get_mut(id).map(|entry| &mut entry.access) {
            stacks.insert(stack);
        }
    }

    pub fn allows(&self, id: Option<&str>, stack: &str) -> bool {
        match id
            .and_then(|id| self.images.get(id))
            .map(|entry| &entry.access)
        {
            Some(Access::Only(stacks)) => stacks.contains(stack),
            Some(Access::Open) | None => true,
        }
    }

    /// Returns the images to remove.
    pub fn unused<'a>(
        &self,
        images: &'a [Listed],
        call: &SweepImagesCall,
        now: i64,
    ) -> Vec<&'a Listed> {
        let may_go = |image: &Listed| match self.images.get(&image.id) {
            _ if call.all && image.is_cached => true,
            Some(entry) => {
                let mut repositories = image.names.iter().filter_map(|name| repository(name));
                (call.all || now - entry.added >= GRACE)
                    && repositories.all(|name| entry.repositories.contains(&name))
            }
            None => false,
        };
        let is_needed = |image: &Listed| {
            image.has_container
                || call
                    .references
                    .iter()
                    .any(|reference| image.is_named_by(reference))
        };
        images
            .iter()
            .filter(|image| may_go(image) && !is_needed(image))
            .collect()
    }

    /// Forgets the images that are not among `ids`. An entry that is newer than `earlier` may be newer than that list.
    pub fn forget_missing(&mut self, earlier: &Self, ids: &[String]) {
        self.images
            .retain(|id, entry| ids.contains(id) || earlier.images.get(id) != Some(entry));
    }
}

/// The place of a ledger.
#[derive(Clone, Debug)]
pub(super) struct LedgerFile(PathBuf);

impl LedgerFile {
    pub fn new(state_dir: &Path) -> Self {
        Self(state_dir.join("worker/deployed-images.json"))
    }

    fn load(&self) -> Ledger {
        let read = disk::read_json(&self.0, MAX_FILE);
        read.inspect_err(|error| warn!(%error, "cannot read which images come from deploys"))
            .ok()
            .flatten()
            .unwrap_or_default()
    }

    pub async fn read(&self) -> Ledger {
        let file = self.clone();
        spawn_blocking(move || file.load())
            .await
            .unwrap_or_default()
    }

    /// Changes the ledger. A full disk must not keep a task from starting, so a failure is only logged.
    pub async fn change(&self, change: impl FnOnce(&mut Ledger) + Send + 'static) {
        if let Err(error) = self.try_change(change).await {
            warn!(%error, "cannot record which images come from deploys");
        }
    }

    pub async fn try_change(
        &self,
        change: impl FnOnce(&mut Ledger) + Send + 'static,
    ) -> io::Result<()> {
        static WRITING: Mutex<()> = Mutex::new(());
        let file = self.clone();
        let written = spawn_blocking(move || {
            let (_alone, old) = (WRITING.lock(), file.load());
            let mut new = old.clone();
            change(&mut new);
            match new == old {
                true => Ok(()),
                false => disk::write(&file.0, &serde_json::to_vec(&new)?),
            }
        });
        written.await?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digest(digit: &str) -> String {
        format!("sha256:{}", digit.repeat(64))
    }

    #[test]
    fn a_private_image_serves_only_the_stacks_that_have_pulled_it() {
        let mut ledger = Ledger::default();
        ledger.note(
            "private".into(),
            "app:1",
            Some(Access::Only(BTreeSet::new())),
        );
        ledger.note("public".into(), "db:1", Some(Access::Open));
        ledger.note("older".into(), "web:1", None);
        ledger.allow("private", "shop".into());
        ledger.note("private".into(), "app:1", Some(Access::Open));
        let allowed =
            |stack| ["private", "public", "older"].map(|id| ledger.allows(Some(id), stack));
        assert_eq!(
            (allowed("shop"), allowed("blog")),
            ([true; 3], [false, true, true])
        );
    }

    #[test]
    fn only_unneeded_images_of_deploys_go_by_themselves() {
        let is_removed = |names: &str, is_noted: bool, needed: &str, age: i64, all: bool| {
            let image = Listed {
                id: digest("a"),
                names: names.split(' ').map(str::to_owned).collect(),
                digests: vec![digest("b")],
                is_cached: names.starts_with("skep.internal"),
                ..Default::default()
            };
            let mut ledger = Ledger::default();
            ledger.note(
                digest("a"),
                &image.names[0],
                is_noted.then_some(Access::Open),
            );
            let call = SweepImagesCall {
                references: vec![needed.to_owned()],
                all,
            };
            !ledger.unused(&[image], &call, now() + age).is_empty()
        };
        let stored = format!("skep.internal/app:{}", "c".repeat(64));
        for (names, is_noted, needed, age, all, expected) in [
            ("app:1", true, "app:2", GRACE, false, true),
            ("app:1", true, "app:2", 0, false, false),
            ("app:1", true, "app:2", 0, true, true),
            ("app:1", false, "app:2", GRACE, true, false),
            ("app:1 mine:1", true, "app:2", GRACE, true, false),
            ("app:1", true, "docker.io/library/app:1", GRACE, true, false),
            ("app:latest", true, "app", GRACE, true, false),
            (
                "app:1",
                true,
                &format!("app:0@{}", digest("b")),
                GRACE,
                true,
                false,
            ),
            (
                "app:1",
                true,
                &format!("app:1@{}", digest("d")),
                GRACE,
                true,
                true,
            ),
            ("app:1", true, "aaaaaaaaaaaa", GRACE, true, false),
            (&stored, false, "app:2", GRACE, false, false),
            (&stored, false, "app:2", GRACE, true, true),
            (
                &stored,
                true,
                &format!("skep.internal/app:1@{}", digest("c")),
                GRACE,
                true,
                false,
            ),
        ] {
            assert_eq!(
                is_removed(names, is_noted, needed, age, all),
                expected,
                "{names} for {needed}"
            );
        }
    }
}
