//! The secrets and configs that the tasks and volumes of a session need.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::v1::{
    Assignment, AssignmentChange, Config, ResourceType, Secret, VolumeAssignment, assignment::Item,
    assignment_change::AssignmentAction, task_spec::Runtime,
};
use skep_store::{Snapshot, Task};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Dependency {
    Secret(String),
    Config(String),
    /// A secret whose value a driver generates for a single task.
    Generated {
        secret_id: String,
        task_id: String,
    },
}

/// The secrets and configs that the agent has, each with the IDs of the tasks and volumes that use
/// it.
#[derive(Debug, Default)]
pub(super) struct Dependencies {
    users: BTreeMap<Dependency, BTreeSet<String>>,
    /// The dependencies whose users have changed since the last message, and whether the agent has
    /// each of them.
    touched: BTreeMap<Dependency, bool>,
}

impl Dependencies {
    /// Adds a task or volume with its dependencies. Missing secrets and configs are left out. The
    /// task then fails on the node with a message.
    pub fn add(&mut self, user: &str, needed: Vec<Dependency>, snapshot: &Snapshot) {
        for dependency in needed {
            let dependency = dependency.for_user(user, snapshot);
            let had = self.users.contains_key(&dependency);
            if had || dependency.find(snapshot).is_some() {
                self.touched.entry(dependency.clone()).or_insert(had);
                self.users
                    .entry(dependency)
                    .or_default()
                    .insert(user.to_owned());
            }
        }
    }

    /// Whether a user has a [generated](Dependency::Generated) secret. Those sort last.
    pub fn has_generated(&self) -> bool {
        matches!(
            self.users.last_key_value(),
            Some((Dependency::Generated { .. }, _))
        )
    }

    /// Removes a task or volume that has ended or was deleted.
    pub fn release(&mut self, user: &str) {
        let touched = &mut self.touched;
        self.users.retain(|dependency, users| {
            if users.remove(user) && users.is_empty() {
                touched.entry(dependency.clone()).or_insert(true);
            }
            !users.is_empty()
        });
    }

    /// Returns the changes since the last call: new dependencies with their data, and the IDs of
    /// those without users.
    pub fn changes(&mut self, snapshot: &Snapshot) -> Vec<AssignmentChange> {
        let mut changes = Vec::new();
        for (dependency, had) in std::mem::take(&mut self.touched) {
            match (had, self.users.contains_key(&dependency)) {
                (false, true) => {
                    if let Some(item) = dependency.find(snapshot) {
                        changes.push(change(item, AssignmentAction::Update));
                    }
                }
                (true, false) => changes.push(change(dependency.id(), AssignmentAction::Remove)),
                (true, true) | (false, false) => {}
            }
        }
        changes
    }
}

impl Dependency {
    /// Returns the dependency of this user. The value of a secret with a driver is different for
    /// each task, so the task gets its own secret. Agents look for that before a shared one.
    fn for_user(self, user: &str, snapshot: &Snapshot) -> Self {
        match self {
            Self::Secret(secret_id)
                if snapshot
                    .get::<Secret>(&secret_id)
                    .is_some_and(|secret| secret.spec().driver.is_some()) =>
            {
                Self::Generated {
                    secret_id,
                    task_id: user.to_owned(),
                }
            }
            other => other,
        }
    }

    /// Returns the object. The value of a [generated](Self::Generated) secret is still missing.
    fn find(&self, snapshot: &Snapshot) -> Option<Item> {
        match self {
            Self::Secret(id) => snapshot
                .get(id)
                .map(|secret| Item::Secret(Secret::clone(secret))),
            Self::Generated { secret_id, .. } => {
                let mut secret = Secret::clone(snapshot.get(secret_id)?);
                secret.id = self.sent_id();
                secret.internal = true;
                Some(Item::Secret(secret))
            }
            Self::Config(id) => snapshot
                .get(id)
                .map(|config| Item::Config(Config::clone(config))),
        }
    }

    fn id(&self) -> Item {
        let id = self.sent_id();
        match self {
            Self::Secret(_) | Self::Generated { .. } => Item::Secret(Secret {
                id,
                ..Default::default()
            }),
            Self::Config(_) => Item::Config(Config {
                id,
                ..Default::default()
            }),
        }
    }

    /// Returns the ID under which the agent receives it. For a [generated](Self::Generated) secret,
    /// this is SwarmKit's ID for values that must not be reused.
    fn sent_id(&self) -> String {
        match self {
            Self::Secret(id) | Self::Config(id) => id.clone(),
            Self::Generated { secret_id, task_id } => format!("{secret_id}.{task_id}"),
        }
    }
}

/// Returns the dependencies of a task.
pub(super) fn of_task(task: &Task) -> Vec<Dependency> {
    let spec = task.spec();
    let mut needed = Vec::new();
    if let Some(Runtime::Container(container)) = &spec.runtime {
        needed.extend(
            container
                .secrets
                .iter()
                .map(|s| Dependency::Secret(s.secret_id.clone())),
        );
        needed.extend(
            container
                .configs
                .iter()
                .map(|c| Dependency::Config(c.config_id.clone())),
        );
    }
    for reference in &spec.resource_references {
        let id = reference.resource_id.clone();
        match reference.resource_type() {
            ResourceType::Secret => needed.push(Dependency::Secret(id)),
            ResourceType::Config => needed.push(Dependency::Config(id)),
            ResourceType::Task | ResourceType::Volume => {}
        }
    }
    needed
}

/// Returns the dependencies of a volume.
pub(super) fn of_volume(volume: &VolumeAssignment) -> Vec<Dependency> {
    let secrets = volume.secrets.iter();
    secrets
        .map(|secret| Dependency::Secret(secret.secret.clone()))
        .collect()
}

pub(super) fn change(item: Item, action: AssignmentAction) -> AssignmentChange {
    AssignmentChange {
        assignment: Some(Assignment { item: Some(item) }),
        action: action.into(),
    }
}
