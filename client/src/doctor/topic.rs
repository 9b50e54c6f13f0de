//! The kinds and IDs of findings. An ID stays the same while its problem lasts, although the text may change.

use std::{collections::BTreeSet, time::Duration};

macro_rules! kinds {
    ($($kind:ident = $name:literal, $check:literal, $patience:literal, $meaning:literal;)*) => {
        /// A kind of problem.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum Kind {
            $(#[doc = $meaning] $kind,)*
        }

        impl Kind {
            /// All kinds.
            pub const ALL: &[Self] = &[$(Self::$kind),*];

            /// Returns the name with which its IDs begin.
            pub fn name(self) -> &'static str {
                match self { $(Self::$kind => $name,)* }
            }

            /// Returns the name of the check that finds it.
            pub fn check(self) -> &'static str {
                match self { $(Self::$kind => $check,)* }
            }

            fn patience(self) -> Duration {
                Duration::from_secs(match self { $(Self::$kind => $patience,)* })
            }

            #[cfg(test)]
            fn meaning(self) -> &'static str {
                match self { $(Self::$kind => $meaning,)* }
            }
        }
    };
}

kinds! {
    Restored = "restored", "managers", 0, "A restored cluster waits for `cluster resume`.";
    Quorum = "quorum", "quorum", 40, "The managers have no leader, or do not answer.";
    QuorumAtRisk = "quorum-at-risk", "quorum", 40, "The next failure of a manager stops all changes.";
    EvenManagers = "even-managers", "quorum", 600, "The number of managers is even.";
    SilentManager = "manager-silent", "quorum", 40, "A manager does not answer.";
    Lag = "manager-lag", "replication", 300, "A manager is far behind the leader's Raft log.";
    Root = "root-certificate", "certificates", 0, "The root certificate expires within 90 days.";
    Rotation = "root-rotation", "certificates", 600, "The rotation of the root CA waits for nodes that are down.";
    Certificate = "certificate", "certificates", 40, "The certificate of a node is not valid, or was not renewed.";
    Renewal = "renewal", "certificates", 40, "The managers issue no certificate to a node.";
    NodeDown = "node-down", "nodes", 40, "A node is down.";
    NodeUnable = "node-unable", "engine", 40, "A node cannot run tasks.";
    NodeCopied = "node-copied", "identity", 0, "Two machines have one identity.";
    NodeRejoined = "node-rejoined", "identity", 40, "A node has joined again, and its old entry is left.";
    Clock = "clock", "clocks", 40, "The clock of a node is wrong.";
    Versions = "versions", "versions", 3600, "The nodes run different versions.";
    Disk = "disk", "disk", 0, "A disk of a node has less than 10% free space, or is full.";
    Descriptors = "descriptors", "descriptors", 0, "`swarmd` uses most of its file descriptors.";
    Port = "port", "ports", 60, "A port that other nodes need accepts no connections.";
    Path = "path", "network", 60, "Overlay traffic between two nodes is lost.";
    SharedAddress = "shared-address", "network", 60, "Several nodes are behind one address.";
    NodeNetwork = "node-network", "network", 40, "A firewall, a route or a taken port stops traffic on a node.";
    NoOverlays = "no-overlays", "network", 40, "A node has no overlay networks.";
    NoEncryption = "no-encryption", "network", 40, "A node cannot encrypt overlay networks.";
    PlainText = "plain-text", "network", 600, "Overlay traffic crosses the internet as plain text.";
    NetworkFull = "network-full", "pools", 40, "A network has few free addresses.";
    Pools = "address-pools", "pools", 0, "The cluster has few free subnets.";
    Service = "service", "services", 0, "Tasks of a service wait, keep failing, or have failed permanently.";
    Update = "update", "services", 0, "An update has stopped, or was rolled back in the last 24 hours.";
    Job = "job", "services", 0, "A job has failed, hangs, cannot start, or has missed a scheduled run.";
    Deploy = "deploy", "services", 0, "The last deploy of a stack has failed or was interrupted.";
    DockerSocket = "docker-socket", "services", 0, "A service does not see the cluster through Docker's socket.";
    Proxy = "proxy", "https", 40, "Services have domains, and the proxy does not run, does not answer, lacks its port, or does not load new routes.";
    Domain = "domain", "https", 120, "A domain has no certificate, its renewal fails, or a custom certificate \
        expires within 14 days.";
    Image = "image", "images", 40, "No running node stores a pushed image.";
    OldManagers = "old-managers", "volumes", 3600, "Managers do not support volumes or standbys.";
    HiddenVolume = "hidden-volume", "volumes", 0, "A volume has data that tasks no longer see.";
    Unbound = "unbound", "volumes", 0, "Services are not bound to their volumes.";
    Standby = "standby", "volumes", 40, "A standby gets no recovery points, would not fail over automatically, or \
        its primary is down.";
    Failover = "failover", "volumes", 0, "An automatic failover has left writes behind, in a copy that still exists.";
    Backup = "backup", "volumes", 0, "The last backup of a volume has failed.";
    BackupLate = "backup-late", "volumes", 0, "Backups are late.";
    Receiver = "receiver", "notify", 0, "A receiver does not get its notifications.";
    NoNotifier = "no-notifier", "notify", 3600, "A manager would send no notifications as the leader.";
    Bypass = "bypass", "https", 40, "A published port bypasses a password or an allow-list, or a path has only inherited one.";
    ClosedRoute = "closed-route", "https", 40, "The protection of a Traefik router cannot work, so its route is closed.";
    Isolation = "isolation", "services", 40, "A stack reaches a middleware, an image or the tasks of another stack.";
    Primary = "primary", "volumes", 40, "The copy of a volume that tasks use is missing, differs from its record, or is older than its standby.";
    Damage = "damage", "volumes", 120, "A recovery point differs from its checksums.";
    ForeignWriter = "foreign-writer", "volumes", 0, "A container outside Skep writes to a task's data or to a stale copy.";
    NodeDrained = "node-drained", "nodes", 40, "Tasks or standbys wait for a node that is drained or paused.";
    UserKey = "user-key", "users", 0, "The key of a user or a pipeline expires within 14 days, or has expired in the last 14 days.";
    Address = "address", "https", 0, "Tasks run, but a domain or a published port of their service does not answer.";
    DiskFault = "disk-fault", "disk", 20, "A disk with a node's state or data is stalled, read-only or failing.";
    Shortage = "shortage", "resources", 0, "A service uses up the memory, the processes or the disk of a node.";
    NotBackedUp = "not-backed-up", "volumes", 0, "The cluster makes backups, and data that no label excludes is not in them.";
    PauseLimit = "pause-limit", "volumes", 600, "A sync or an export has used two thirds of the time for which it may freeze tasks.";
    Member = "member", "services", 600, "An update or a drain waits for a member of a `skep.quorum`.";
}

/// The subject of a finding, and its relation to others.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Topic {
    /// The kind of problem.
    pub kind: Kind,
    /// The name of the kind, and that of the object after a slash, such as `service/shop_web`.
    pub id: String,
    /// The ID of the problem that has caused this one, or else `id`.
    pub incident: String,
    /// The stacks that it affects. A service outside of any stack stands for itself.
    pub stacks: BTreeSet<String>,
    /// The name of the node that reports it. While that is not ready, nobody knows whether it has passed.
    pub reporter: Option<String>,
    /// Differs between two failures with the same ID that each deserve a message. Such a failure needs no second check.
    pub occasion: Option<String>,
    /// The time for which it also appears in ordinary work, such as a restart or an upgrade.
    pub patience: Duration,
}

impl Kind {
    /// Returns the topic for an object. The name is empty for the cluster itself.
    pub fn of(self, name: &str) -> Topic {
        let id = match name {
            "" => self.name().to_owned(),
            name => format!("{}/{name}", self.name()),
        };
        Topic {
            kind: self,
            incident: id.clone(),
            id,
            stacks: BTreeSet::new(),
            reporter: None,
            occasion: None,
            patience: self.patience(),
        }
    }

    /// Returns the topic for what a node reports about itself.
    pub fn on(self, node: &str) -> Topic {
        Topic {
            reporter: Some(node.to_owned()),
            ..self.of(node)
        }
    }
}

impl Topic {
    /// Returns the name of its object. It is empty for the cluster itself.
    pub fn object(&self) -> &str {
        self.id.split_once('/').map_or("", |(_, object)| object)
    }

    /// Adds stacks that it affects.
    #[must_use]
    pub fn affecting(mut self, stacks: impl IntoIterator<Item = String>) -> Self {
        self.stacks.extend(stacks);
        self
    }

    /// Makes it a consequence of another problem, if there is one.
    #[must_use]
    pub fn caused_by(self, cause: Option<Self>) -> Self {
        match cause {
            Some(cause) => Self {
                incident: cause.incident,
                patience: cause.patience.max(self.patience),
                ..self
            },
            None => self,
        }
    }

    /// Makes it a consequence of the absence of a node, if there is one.
    #[must_use]
    pub fn without(self, node: Option<&str>) -> Self {
        self.caused_by(node.map(|node| Kind::NodeDown.of(node)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_has_the_table_of_all_kinds() {
        let rows = Kind::ALL.iter().map(|kind| {
            let wait = match kind.patience().as_secs() {
                0 => String::new(),
                seconds @ ..120 => format!("{seconds} s "),
                seconds => format!("{} min ", seconds / 60),
            };
            format!("| `{}` | {} | {wait}|\n", kind.name(), kind.meaning())
        });
        let rows = String::from_iter(rows);
        let page = include_str!("../../../docs/findings.md");
        assert!(page.contains(&rows), "docs/findings.md needs:\n{rows}");
    }
}
