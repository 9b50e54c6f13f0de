//! The first and last phases of a run. In the first, the cluster grows. In the last, all members must converge.

use super::{
    Violation, broken, digest,
    oracle::MemberChange,
    plan::{MILLISECOND, SECOND, TICK},
    queue::Event,
    trace::Note,
    world::World,
};

/// The limit in virtual time for each of the following steps: adding a member, answering all clients, and reaching the
/// same state.
const LIMIT: u64 = 60 * SECOND;
/// The time limit for services. A new task waits up to a minute for the end of the old one.
const SERVICES_LIMIT: u64 = 100 * SECOND;
/// The time between two checks.
const INTERVAL: u64 = 50 * MILLISECOND;

impl World {
    /// Processes events until `done` returns `Ok`, or the time limit is over.
    fn run_until(
        &mut self,
        what: &'static str,
        limit: u64,
        done: impl Fn(&Self) -> Result<(), String>,
    ) -> Result<(), Violation> {
        let deadline = self.scene.now + limit;
        let mut check_at = self.scene.now;
        loop {
            while self.scene.now < check_at {
                self.step()?;
            }
            check_at = self.scene.now + INTERVAL;
            match done(self) {
                Ok(()) => return Ok(()),
                Err(lacks) if self.scene.now > deadline => return broken(what, lacks),
                Err(_) => {}
            }
        }
    }

    /// Adds members one by one.
    pub(super) fn grow(&mut self) -> Result<(), Violation> {
        for _ in 1..self.scene.plan.members {
            let id = self.fresh_id();
            while !self.scene.oracle.members.contains(&id) {
                if let Some(leader) = self.leader()
                    && let Some(member) = self.members.get_mut(&leader)
                {
                    member.request_change(MemberChange::Add(id), &mut self.scene);
                }
                let retry_at = self.scene.now + SECOND;
                self.run_until("a cluster without faults grows", LIMIT, |world| {
                    let added = world.scene.oracle.members.contains(&id);
                    match added || world.scene.now > retry_at {
                        true => Ok(()),
                        false => Err(format!("member {id} is not added")),
                    }
                })?;
            }
        }
        Ok(())
    }

    /// Waits until all services run as requested.
    fn settle_services(&mut self) -> Result<(), Violation> {
        if self.services.is_none() {
            return Ok(());
        }
        let rule = "after all faults, services run as requested";
        self.run_until(rule, SERVICES_LIMIT, |world| match &world.services {
            Some(services) => services.lacks(&world.members, &world.scene),
            None => Ok(()),
        })?;
        if let Some(services) = &self.services {
            services.count(&mut self.scene);
        }
        Ok(())
    }

    /// Ends all faults, and checks the final state.
    pub(super) fn settle(&mut self) -> Result<(), Violation> {
        let scene = &mut self.scene;
        scene.note(0, Note::Healed);
        scene.healed = true;
        scene.network.healed = true;
        scene.network.mend();
        for id in scene.oracle.members.clone() {
            scene.after(1, Event::Start { member: id });
        }
        for member in self.members.values_mut() {
            member.tick = TICK;
            member.paused_until = 0;
            member.disk.mend();
            member.start_due = true;
            member.start(scene)?;
        }
        if let Some(services) = &mut self.services {
            services.heal(scene);
        }
        self.run_until(
            "after all faults, every client gets an answer",
            LIMIT,
            |world| match world
                .clients
                .iter()
                .filter(|client| !client.is_done)
                .count()
            {
                0 => Ok(()),
                left => Err(format!("{left} clients have no write acknowledged")),
            },
        )?;
        self.settle_services()?;
        self.run_until(
            "after all faults, all members reach the same state",
            LIMIT,
            |world| {
                let last = world.scene.oracle.last();
                for id in &world.scene.oracle.members {
                    let process = world
                        .members
                        .get(id)
                        .and_then(|member| member.process.as_ref());
                    match process {
                        Some(process) if process.store.snapshot().index() == last => {}
                        Some(process) => {
                            let index = process.store.snapshot().index();
                            return Err(format!("member {id} is at {index} of {last}"));
                        }
                        None => return Err(format!("member {id} does not run")),
                    }
                }
                Ok(())
            },
        )?;
        for member in self.members.values() {
            if let Some(process) = &member.process {
                let store = process.store.snapshot();
                let digest = digest::of_store(&store);
                (self.scene.oracle).check_store(member.id, store.index(), digest)?;
            }
        }
        self.run_until(
            "after all faults, key changes are completed",
            LIMIT,
            |world| {
                let present = &world.scene.oracle.members;
                let mut members = world.members.values();
                match members
                    .find(|member| present.contains(&member.id) && member.disk.keys.is_changing())
                {
                    Some(member) => Err(format!("member {} has two keys", member.id)),
                    None => Ok(()),
                }
            },
        )?;
        for member in self.members.values() {
            if let Err(error) = member.disk.check() {
                let details = format!("member {}: {error}", member.id);
                return broken("a member starts again from its log", details);
            }
        }
        self.scene.oracle.check_acknowledged()?;
        for member in self.members.values_mut() {
            member.check_watchers(&mut self.scene)?;
        }
        Ok(())
    }
}
