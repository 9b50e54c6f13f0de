//! Faults that are injected to prove that the simulator finds them. They are in the simulator's drivers and disk, and
//! in the writes of reconcilers, never in production code.

use std::fmt;

use clap::ValueEnum;

/// An injected fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, ValueEnum)]
pub enum Mutation {
    /// The disk reports writes as durable before they are.
    SkipSync,
    /// Some writes are acknowledged when they are proposed.
    AcknowledgeEarly,
    /// Some writes give an object a version that it had before.
    ReuseVersion,
    /// One member loses a part of some entries that it applies.
    DropChange,
    /// A restarted member has forgotten its vote.
    VoteTwice,
    /// Reads are answered without the confirmation of a quorum.
    StaleRead,
    /// The disk reports old entries as dropped, but keeps them.
    KeepDropped,
    /// A new leader replaces all remaining tasks of a rolling update at once.
    ForgetCanary,
    /// An update never ends.
    NeverComplete,
    /// Running tasks stay on drained nodes.
    IgnoreDrain,
    /// All running tasks leave a drained node at once.
    DrainAtOnce,
    /// New tasks do not wait until the old ones have stopped.
    StartEarly,
    /// Old tasks stop before the new ones run, although the service requests the opposite.
    StopEarly,
    /// Failed tasks restart without a delay.
    HurryRestart,
    /// Failed tasks restart more often than their policy allows.
    RestartForever,
    /// Tasks get nodes that accept no new tasks.
    IgnoreAvailability,
    /// Tasks get nodes without enough free CPU time.
    Overcommit,
    /// Tasks get nodes on which another task has their ports.
    SharePort,
    /// Services get a published port that another one has.
    SharePublishedPort,
    /// Tasks get addresses that another one has.
    ShareAddress,
    /// Stopped tasks are told to run again.
    Revive,
    /// Tasks that are not needed any more are deleted while they run.
    DeleteEarly,
    /// The history of a slot is never deleted.
    KeepHistory,
    /// A job runs too many tasks at a time.
    CrowdJob,
    /// A new leader repeats job tasks that have already succeeded.
    RepeatJob,
    /// Each write of a group can lose its conflict alone.
    SplitGroups,
    /// An update replaces a task although its status is not stored.
    LoseStatus,
    /// The tasks of an update that another one has overtaken all stay.
    KeepSurplus,
    /// The target of a move drops the last changes. This needs `--data`.
    CopyEarly,
    /// Databases are updated with the order start-first. This needs `--volumes`.
    OverlapWriters,
    /// A directory of the host binds no task. This needs `--volumes`.
    ForgetDirectory,
    /// Nodes start a second service on the data of another one. This needs `--volumes`.
    AdmitWriter,
    /// Tasks keep running after their lease has ended. This needs `--data`.
    IgnoreLease,
    /// A standby confirms syncs, but keeps its first data. This needs `--data`.
    PromoteOldPoint,
    /// A standby does that for one volume of a group. This needs `--data`.
    SkipVolume,
    /// A standby reports neither its histories nor its damage. This needs `--data`.
    HideReports,
    /// A standby confirms the deletion of a recovery point, but keeps it. This needs `--data`.
    KeepPoint,
    /// Leaders start no run for the times that have come. This needs `--schedules`.
    DropRun,
    /// Schedules keep the offset from UTC when the clocks change. This needs `--schedules`.
    IgnoreSummerTime,
}

impl Mutation {
    /// Whether this is a wrong decision about services. Then only runs with services can show it.
    pub fn is_decision(self) -> bool {
        !matches!(
            self,
            Self::SkipSync
                | Self::AcknowledgeEarly
                | Self::ReuseVersion
                | Self::DropChange
                | Self::VoteTwice
                | Self::StaleRead
                | Self::KeepDropped
        )
    }
}

impl fmt::Display for Mutation {
    /// Writes the name on the command line.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.to_possible_value();
        f.write_str(value.as_ref().map_or("", |value| value.get_name()))
    }
}
