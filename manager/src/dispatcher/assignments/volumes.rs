//! The cluster volumes that the agent of a session has received.
//!
//! The volume object contains the nodes to which it is published. This does not depend on tasks.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::v1::{
    Volume, VolumeAssignment, VolumePublishStatus, assignment_change::AssignmentAction,
    volume_publish_status::State,
};

/// The last message about each volume that the agent still needs.
#[derive(Debug, Default)]
pub(super) struct Volumes(BTreeMap<String, Instruction>);

/// The instruction for an agent.
type Instruction = (AssignmentAction, VolumeAssignment);

impl Volumes {
    /// Returns the volumes about which the agent has received a message.
    pub fn ids(&self) -> BTreeSet<String> {
        self.0.keys().cloned().collect()
    }

    /// Compares a volume with the last message, and returns the next one if there must be one.
    /// `now` is `None` if the volume was deleted. A removal contains the whole volume, because the
    /// agent needs it to release the volume.
    pub fn next(
        &mut self,
        node_id: &str,
        volume_id: &str,
        now: Option<&Volume>,
    ) -> Option<Instruction> {
        let now = now.and_then(|volume| wanted(volume, node_id));
        match now {
            Some(now) if self.0.get(volume_id) == Some(&now) => None,
            Some(now) => {
                self.0.insert(volume_id.to_owned(), now.clone());
                Some(now)
            }
            None => match self.0.remove(volume_id)? {
                // The volume was taken from the node by force.
                (AssignmentAction::Update, volume) => Some((AssignmentAction::Remove, volume)),
                (AssignmentAction::Remove, _) => None,
            },
        }
    }
}

/// Returns the instruction for the node, if it has one.
fn wanted(volume: &Volume, node_id: &str) -> Option<Instruction> {
    let mut published = volume.publish_status.iter();
    let published = published.find(|status| status.node_id == node_id)?;
    let action = match published.state() {
        State::Published => AssignmentAction::Update,
        State::PendingNodeUnpublish => AssignmentAction::Remove,
        // The next step belongs to the controller part of the plugin, which runs beside a manager.
        State::PendingPublish | State::PendingUnpublish => return None,
    };
    Some((action, assignment(volume, published)))
}

fn assignment(volume: &Volume, published: &VolumePublishStatus) -> VolumeAssignment {
    let spec = volume.spec();
    let info = volume.volume_info.clone().unwrap_or_default();
    VolumeAssignment {
        id: volume.id.clone(),
        volume_id: info.volume_id,
        driver: spec.driver.clone(),
        volume_context: info.volume_context,
        publish_context: published.publish_context.clone(),
        access_mode: spec.access_mode.clone(),
        secrets: spec.secrets.clone(),
    }
}
