//! The cluster, its clients, and the loop that processes the events.

use std::collections::BTreeMap;

use super::{
    Options, Violation,
    client::Client,
    member::Member,
    operation::Operation,
    plan::{MILLISECOND, SECOND, Scenario},
    queue::{Event, Report},
    scene::{ProcessEnd, Scene},
    services::Services,
    summary::Summary,
};

/// The number of operations between two oversized ones.
const OVERSIZED_EVERY: u64 = 400;

/// The proportion of linearizable reads among the operations of a client that also writes.
const READS: f64 = 0.15;

pub(super) struct World {
    pub(super) scene: Scene,
    pub(super) members: BTreeMap<u64, Member>,
    pub(super) clients: Vec<Client>,
    pub(super) services: Option<Services>,
    /// The Raft ID of the newest member.
    newest: u64,
    operations: u64,
    steps: u64,
}

impl World {
    pub(super) fn new(seed: u64, plan: Scenario, options: Options) -> Self {
        Self {
            clients: (0..plan.clients).map(Client::new).collect(),
            scene: Scene::new(seed, plan, options),
            services: None,
            members: BTreeMap::new(),
            newest: 1,
            operations: 0,
            steps: 0,
        }
    }

    pub(super) fn steps(&self) -> u64 {
        self.steps
    }

    pub(super) fn last_events(&self) -> Vec<String> {
        self.scene.trace.last()
    }

    pub(super) fn fresh_id(&mut self) -> u64 {
        self.newest += 1;
        self.newest
    }

    /// Returns the member whose store leads in the highest term.
    pub(super) fn leader(&self) -> Option<u64> {
        let leading = |member: &Member| Some((member.process.as_ref()?.core.leading()?, member.id));
        self.members
            .values()
            .filter_map(leading)
            .max()
            .map(|(_, id)| id)
    }

    pub(super) fn run(&mut self) -> Result<Summary, Violation> {
        let mut founder = Member::new(1, true, &self.scene)?;
        founder.start(&mut self.scene)?;
        self.members.insert(1, founder);
        self.grow()?;
        for client in 0..self.clients.len() {
            self.scene.after(client as u64, Event::Client { client });
        }
        if self.scene.has_services {
            self.services = Some(Services::new(&mut self.scene));
        }
        self.scene.after(SECOND, Event::Fault);
        let end = self.scene.now + self.scene.plan.duration;
        while self.scene.now < end {
            self.step()?;
        }
        self.settle()?;
        Ok(self.summary())
    }

    /// Processes the next event.
    pub(super) fn step(&mut self) -> Result<(), Violation> {
        // Members tick for ever, so there is always a next event.
        let Some((at, event)) = self.scene.queue.pop() else {
            return super::broken("there is always a next event", "the queue is empty");
        };
        self.scene.advance(at);
        self.steps += 1;
        self.happens(event)?;
        match &mut self.services {
            Some(services) => services.observe(&mut self.scene)?,
            None => drop(self.scene.oracle.take_changes()),
        }
        self.report_ends();
        Ok(())
    }

    /// Tells the members that the process of another one has ended. Some members do not notice it.
    fn report_ends(&mut self) {
        let ends = std::mem::take(&mut self.scene.ends);
        if !self.scene.reports_ends {
            return;
        }
        for ProcessEnd { member, wrong_for } in ends {
            for peer in self.members.values().filter(|peer| peer.is_running()) {
                let links = [(member, peer.id), (peer.id, member)];
                let is_cut = links
                    .iter()
                    .any(|link| self.scene.network.cut.contains(link));
                let is_told = match wrong_for {
                    Some(only) => only == peer.id,
                    None => !is_cut && self.scene.chance(0.9),
                };
                if peer.id == member || !is_told {
                    continue;
                }
                self.scene.counts.wrong_ends += u64::from(wrong_for.is_some());
                let delay = self.scene.plan.delay.clone();
                let delay = self.scene.between(&delay);
                self.scene.after(
                    delay,
                    Event::Report {
                        member: peer.id,
                        life: peer.life,
                        report: Report::Ended(member),
                    },
                );
            }
        }
    }

    fn happens(&mut self, event: Event) -> Result<(), Violation> {
        match event {
            Event::Message(flight) => {
                let to = flight.to;
                match self.members.get_mut(&to) {
                    Some(member) if member.paused_until > self.scene.now => {
                        let later = member.paused_until;
                        self.scene.queue.push(later, Event::Message(flight));
                        return Ok(());
                    }
                    Some(member) => member.receive(&flight, &mut self.scene)?,
                    None => self.scene.report(&flight, false, MILLISECOND),
                }
                self.poll_clients(to)
            }
            Event::Tick { member, life }
            | Event::Turn { member, life }
            | Event::Report { member, life, .. }
            | Event::Written { member, life }
            | Event::Snapshot { member, life }
            | Event::Watch { member, life, .. } => self.member_event(member, life, event),
            Event::Start { member } => {
                if !self.members.contains_key(&member) {
                    let new = Member::new(member, false, &self.scene)?;
                    self.members.insert(member, new);
                }
                match self.members.get_mut(&member) {
                    Some(member) if member.start_due => member.start(&mut self.scene),
                    _ => Ok(()),
                }
            }
            Event::Client { client } => self.client(client),
            Event::Timeout { client, operation } => match self.scene.healed {
                // After the end of all faults, every operation must be answered.
                true => Ok(()),
                false => self.clients[client].give_up(operation, &mut self.scene),
            },
            Event::Fault => self.fault(),
            Event::Decide | Event::Machine { .. } | Event::Operate => self.services_event(&event),
            Event::MendNetwork => {
                self.scene.network.mend();
                Ok(())
            }
            Event::MendDisk { member } => {
                if let Some(member) = self.members.get_mut(&member) {
                    member.disk.slow = 1;
                }
                Ok(())
            }
        }
    }

    fn member_event(&mut self, id: u64, life: u64, event: Event) -> Result<(), Violation> {
        let scene = &mut self.scene;
        let Some(member) = self.members.get_mut(&id) else {
            return Ok(());
        };
        if member.life != life || !member.is_running() {
            return Ok(());
        }
        if member.paused_until > scene.now {
            scene.queue.push(member.paused_until, event);
            return Ok(());
        }
        let crash = match event {
            Event::Written { .. } if !scene.healed => {
                scene.plan.crashes[usize::from(member.disk.writes_vote())]
            }
            _ => 0.0,
        };
        match event {
            Event::Tick { .. } => member.tick(scene)?,
            Event::Turn { .. } => member.turn(scene)?,
            Event::Report { report, .. } => member.told(report, scene)?,
            Event::Written { .. } => member.written(scene)?,
            Event::Snapshot { .. } => member.snapshot_written(scene)?,
            Event::Watch { watcher, .. } => member.watch(watcher, scene)?,
            _ => {}
        }
        self.poll_clients(id)?;
        match crash > 0.0 && self.scene.chance(crash) {
            true => self.crash(id),
            false => Ok(()),
        }
    }

    fn services_event(&mut self, event: &Event) -> Result<(), Violation> {
        let (members, scene) = (&mut self.members, &mut self.scene);
        let Some(services) = &mut self.services else {
            return Ok(());
        };
        match event {
            Event::Machine { machine } => services.work(*machine, members, scene),
            Event::Operate => {
                services.operate(members, scene);
                Ok(())
            }
            _ => match services.decide(members, scene)? {
                Some(victim) => self.crash(victim),
                None => Ok(()),
            },
        }
    }

    /// Lets the clients that wait for a member check for answers.
    pub(super) fn poll_clients(&mut self, id: u64) -> Result<(), Violation> {
        let Some(member) = self.members.get_mut(&id) else {
            return Ok(());
        };
        let life = member.process.is_some().then_some(member.life);
        if let Some(process) = &mut member.process
            && !std::mem::take(&mut process.has_news)
        {
            return Ok(());
        }
        let store = member.process.as_ref().map(|process| &process.store);
        for client in &mut self.clients {
            let asked = |client: &Client| {
                let busy = client.busy.as_ref();
                busy.filter(|busy| busy.member == id).map(|busy| busy.life)
            };
            if asked(client).is_some() {
                client.poll(store, &mut self.scene)?;
            }
            // The end of the process has closed the connection before an answer.
            if asked(client).is_some() && asked(client) != life {
                client.end(None, &mut self.scene)?;
            }
        }
        Ok(())
    }

    /// Begins the next operation of a client, if there is a leader.
    fn client(&mut self, number: usize) -> Result<(), Violation> {
        let client = &mut self.clients[number];
        if client.busy.is_some() || client.is_done {
            return Ok(());
        }
        let scene = &mut self.scene;
        let now = scene.now;
        let leading = |member: &&mut Member| {
            let process = member.process.as_ref();
            member.paused_until <= now
                && process.is_some_and(|process| process.core.leading().is_some())
        };
        // This includes old leaders that have not noticed the new leader yet.
        let leaders = self.members.values_mut().filter(leading);
        let Some(member) = rand::seq::IteratorRandom::choose(leaders, &mut scene.rng) else {
            let wait = scene.between(&(10 * MILLISECOND..200 * MILLISECOND));
            scene.after(wait, Event::Client { client: number });
            return Ok(());
        };
        self.operations += 1;
        // Some clients only read. A client that writes to a leader without a quorum waits there, so it would
        // not notice stale reads.
        let reads = if number % 4 == 1 { 1.0 } else { READS };
        if self.operations > 1 && !scene.healed && scene.chance(reads) {
            client.begin_read(self.operations, member, scene);
            return Ok(());
        }
        let operation = match self.operations {
            1 => Operation::cluster(&scene.plan),
            _ if scene.healed => Operation::last(&mut scene.rng),
            every if every.is_multiple_of(OVERSIZED_EVERY) => Operation::oversized(&mut scene.rng),
            _ => Operation::draw(&mut scene.rng, |id| client.knows(id)),
        };
        client.begin(operation, self.operations, member, scene)
    }

    fn summary(&self) -> Summary {
        let mut summary = Summary {
            trace: self.scene.trace.hash(),
            steps: self.steps,
            virtual_ms: self.scene.now / MILLISECOND,
            entries: self.scene.oracle.last(),
            starts: self.members.values().map(|member| member.life).sum(),
            leaders: self.scene.oracle.leaderships(),
            keys: self
                .members
                .values()
                .map(|member| member.disk.keys.changed())
                .sum(),
            ..self.scene.counts
        };
        for client in &self.clients {
            summary.acknowledged += client.counts.acknowledged;
            summary.refused += client.counts.refused;
            summary.unknown += client.counts.unknown;
        }
        summary
    }
}
