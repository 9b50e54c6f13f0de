//! The words that the Docker API uses for the values of enums.

use skep_proto::v1::{
    TaskState, container_spec::Isolation, endpoint_spec::ResolutionMode, external_ca::CaProtocol,
    mount, mount::bind_options::Propagation, node_spec::Availability, node_spec::Membership,
    node_status, port_config::Protocol, port_config::PublishMode,
    privileges::app_armor_opts::AppArmorMode, privileges::seccomp_opts::SeccompMode,
    raft_member_status::Reachability, restart_policy::RestartCondition,
    update_config::FailureAction, update_config::UpdateOrder, update_status::UpdateState,
    volume_access_mode, volume_publish_status, volume_spec::VolumeAvailability,
};

use super::Invalid;

/// A protobuf enum whose values are written as words in JSON.
pub(super) trait Word:
    Copy + Default + PartialEq + TryFrom<i32> + Into<i32> + 'static
{
    /// All values with their words.
    const WORDS: &'static [(Self, &'static str)];

    /// Returns the value for a word, ignoring case.
    fn find(word: &str) -> Option<Self> {
        let mut words = Self::WORDS.iter();
        let found = words.find(|(_, known)| known.eq_ignore_ascii_case(word));
        found.map(|(value, _)| *value)
    }
}

/// Returns the word for an enum number. An unknown number is treated as the first value of the enum.
pub(super) fn word<E: Word>(number: i32) -> String {
    let value = E::try_from(number).unwrap_or_default();
    let mut words = E::WORDS.iter();
    let found = words.find(|(known, _)| *known == value);
    found
        .map(|(_, word)| (*word).to_owned())
        .unwrap_or_default()
}

/// Returns the enum number for a word. An empty word means the first value. `what` is the engine's name for the enum.
pub(super) fn number<E: Word>(what: &str, word: &str) -> Result<i32, Invalid> {
    if word.is_empty() {
        return Ok(E::default().into());
    }
    required::<E>(what, word)
}

/// Returns the enum number for a word, which must not be empty.
pub(super) fn required<E: Word>(what: &str, word: &str) -> Result<i32, Invalid> {
    let value = E::find(word).ok_or_else(|| Invalid::new(format!("invalid {what}: {word:?}")))?;
    Ok(value.into())
}

/// Parses a value of the filter `desired-state`, such as `running`.
pub fn task_state(word: &str) -> Option<TaskState> {
    TaskState::find(word)
}

macro_rules! words {
    ($($type:ty { $($value:ident $word:literal)* })*) => {$(
        impl Word for $type {
            const WORDS: &'static [(Self, &'static str)] = &[$((Self::$value, $word)),*];
        }
    )*};
}

words! {
    TaskState {
        New "new" Pending "pending" Assigned "assigned" Accepted "accepted" Preparing "preparing" Ready "ready"
        Starting "starting" Running "running" Complete "complete" Shutdown "shutdown" Failed "failed"
        Rejected "rejected" Remove "remove" Orphaned "orphaned"
    }
    Isolation { Default "default" Process "process" Hyperv "hyperv" }
    SeccompMode { Default "default" Unconfined "unconfined" Custom "custom" }
    AppArmorMode { Default "default" Disabled "disabled" }
    mount::Type { Bind "bind" Volume "volume" Tmpfs "tmpfs" Npipe "npipe" Cluster "cluster" }
    mount::Consistency {
        Default "default" Consistent "consistent" Cached "cached" Delegated "delegated"
    }
    Propagation {
        Rprivate "rprivate" Private "private" Rshared "rshared" Shared "shared" Rslave "rslave" Slave "slave"
    }
    RestartCondition { None "none" OnFailure "on-failure" Any "any" }
    FailureAction { Pause "pause" Continue "continue" Rollback "rollback" }
    UpdateOrder { StopFirst "stop-first" StartFirst "start-first" }
    UpdateState {
        Unknown "" Updating "updating" Paused "paused" Completed "completed"
        RollbackStarted "rollback_started" RollbackPaused "rollback_paused"
        RollbackCompleted "rollback_completed"
    }
    ResolutionMode { Vip "vip" Dnsrr "dnsrr" }
    Protocol { Tcp "tcp" Udp "udp" Sctp "sctp" }
    PublishMode { Ingress "ingress" Host "host" }
    skep_proto::v1::NodeRole { Worker "worker" Manager "manager" }
    Availability { Active "active" Pause "pause" Drain "drain" }
    Membership { Pending "pending" Accepted "accepted" }
    node_status::State {
        Unknown "unknown" Down "down" Ready "ready" Disconnected "disconnected"
    }
    Reachability { Unknown "unknown" Unreachable "unreachable" Reachable "reachable" }
    CaProtocol { Cfssl "cfssl" }
    volume_access_mode::Scope { SingleNode "single" MultiNode "multi" }
    volume_access_mode::Sharing {
        None "none" ReadOnly "readonly" OneWriter "onewriter" All "all"
    }
    VolumeAvailability { Active "active" Pause "pause" Drain "drain" }
    volume_publish_status::State {
        PendingPublish "pending-publish" Published "published"
        PendingNodeUnpublish "pending-node-unpublish" PendingUnpublish "pending-controller-unpublish"
    }
}
