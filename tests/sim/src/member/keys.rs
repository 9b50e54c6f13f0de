//! Changing the encryption key of a member's log.

use super::Member;
use crate::{
    Violation, broken,
    keys::Cut,
    plan::{MILLISECOND, SECOND},
    queue::Event,
    scene::Scene,
    trace::Note,
};

impl Member {
    /// Requests a key change. If `told` is false, the member notices the request only at its next start.
    pub(crate) fn request_key_change(
        &mut self,
        cut: Option<Cut>,
        told: bool,
        scene: &mut Scene,
    ) -> Result<(), Violation> {
        scene.note(self.id, Note::KeyAsked { cut });
        self.disk.keys.request_change(cut);
        if !told || self.process.is_none() {
            return Ok(());
        }
        let begun = self.disk.rotation().map(|rotation| rotation.begin_if_due());
        match begun {
            Some(Err(_)) if self.disk.keys.power_lost() => {
                self.power_lost(scene);
                self.crash(scene)
            }
            Some(Err(error)) => broken("a key change can begin", error.to_string()),
            _ => self.turn(scene),
        }
    }

    /// Schedules the next start after a power cut.
    pub(super) fn power_lost(&mut self, scene: &mut Scene) {
        scene.note(self.id, Note::PowerLost);
        self.start_due = true;
        let downtime = scene.between(&(MILLISECOND..SECOND));
        scene.after(downtime, Event::Start { member: self.id });
    }
}
