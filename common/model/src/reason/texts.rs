//! Reads the reasons that managers and nodes of any version have stored or sent as text.

use skep_proto::skep::VolumeRecord;

use super::{
    Absence, Conflict, Ended, Hold, Notice, Obstacle, Waiting,
    waiting::{NO_NODE, OLD_TASK},
};

impl Ended {
    /// Reads the error of a task.
    pub fn of(error: &str) -> Option<Self> {
        if error.contains(Self::OUT_OF_MEMORY_IN_ENGINE) {
            return Some(Self::OutOfMemory);
        }
        let mut all = [
            Self::OutOfMemory,
            Self::NodeOutOfMemory,
            Self::FilledDisk,
            Self::Constraints,
        ]
        .into_iter();
        all.find(|reason| error.contains(reason.text()))
    }
}

impl Conflict {
    /// Reads the message of a refusal. Its code tells nothing, because SwarmKit's managers often use `Unknown`.
    pub fn of(message: &str) -> Option<Self> {
        let mut all = [Self::Version, Self::Name, Self::Content].into_iter();
        all.find(|conflict| message.contains(conflict.text()))
    }
}

impl Notice {
    /// Whether a message begins with this notice.
    pub fn begins(self, message: &str) -> bool {
        message.starts_with(&self.to_string())
    }

    /// Returns what comes before this notice, if a message has it.
    pub fn before(self, message: &str) -> Option<&str> {
        message
            .split_once(&self.to_string())
            .map(|(before, _)| before)
    }

    /// Returns what follows this notice, if a message has it.
    pub fn rest(self, message: &str) -> Option<&str> {
        message.split_once(&self.to_string()).map(|(_, rest)| rest)
    }
}

impl Hold {
    /// Reads the hold of a record.
    pub fn of(record: &VolumeRecord) -> Option<Self> {
        let text = record.hold.trim_start_matches("is ");
        let mut plain = [Self::Export, Self::Replacement, Self::Removal].into_iter();
        (!record.hold.is_empty()).then(|| match text.strip_prefix("moving to ") {
            Some(node) => Self::Move(node.to_owned()),
            None => (plain.find(|hold| hold.to_string() == text))
                .unwrap_or_else(|| Self::Other(text.to_owned())),
        })
    }
}

impl Waiting {
    /// Reads the error of a pending task, as far as it has a remedy or tells that no node suits the task. A text that the
    /// result would not repeat gives `None`.
    pub fn of(error: &str) -> Option<Self> {
        let problem = error.split("; move it with ").next()?;
        let (problem, advice) = problem.split_once(OLD_TASK).unwrap_or((problem, ""));
        let replaces = advice
            .rsplit_once(' ')
            .map(|(_, service)| service.to_owned());
        let Some(rest) = problem.strip_prefix(NO_NODE) else {
            let details = problem.to_owned();
            return replaces
                .is_some()
                .then_some(Self::OwnNode { details, replaces });
        };
        let (counts, rest) = match rest.strip_prefix(" (") {
            Some(rest) => rest.split_once(')')?,
            None => ("", rest),
        };
        let details = rest.strip_prefix(": ").unwrap_or_default().to_owned();
        let Some(place) = counts.strip_prefix("its volume ") else {
            let counts = counts.to_owned();
            let found = Self::NoNode {
                counts,
                details,
                replaces,
            };
            return (found.to_string() == error).then_some(found);
        };
        let (name, place) = place.split_once(" is on ")?;
        let (node, state) = place.split_once(", ")?;
        let successor = rest.rsplit_once("--node ");
        let successor = successor.map(|(_, id)| id.trim_end_matches('`').to_owned());
        let absent = [
            Absence::Down,
            Absence::Paused,
            Absence::Drained,
            Absence::NotReady,
        ]
        .map(|state| {
            let successor = successor.clone();
            Obstacle::Absent { state, successor }
        });
        let apart = state
            .strip_prefix("and ")
            .and_then(|other| other.split_once(" is on "));
        let apart = apart.map(|(name, node)| Obstacle::Apart {
            name: name.to_owned(),
            node: node.to_owned(),
        });
        let others = [
            Obstacle::Unfit { details, replaces },
            Obstacle::Left,
            Obstacle::Lost,
            Obstacle::Closed,
        ];
        let obstacles = absent.into_iter().chain(apart).chain(others);
        obstacles
            .map(|obstacle| Self::Volume {
                name: name.to_owned(),
                node: node.to_owned(),
                obstacle,
            })
            .find(|found| found.to_string() == error)
    }
}

#[cfg(test)]
mod tests;
