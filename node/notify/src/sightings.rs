//! Decides from a series of examinations what a receiver must be told. This module does no I/O.

use std::{
    collections::{BTreeMap, BTreeSet},
    slice,
    time::Duration,
};

use skep_client::doctor::{Diagnosis, Severity, Topic};
use skep_proto::skep::ToldIncident;
use tokio::time::Instant;

use crate::message::{News, Resolved, severity, shorten, stacks};

/// The largest number of open incidents in the record of a receiver. Further ones wait until some have ended.
const MAX_TOLD: usize = 500;

/// The number of stacks that the record has for each incident.
const MAX_STACKS: usize = 20;

/// The incidents that a receiver knows as open, by ID. A finding with an occasion also has an entry of its own, so that it
/// is not sent again when it outlasts its cause.
pub(crate) type Told = BTreeMap<String, ToldIncident>;

/// The IDs of findings and the names of kinds that are muted now. The empty text stands for all.
#[derive(Default)]
pub(crate) struct Mutes(pub BTreeSet<String>);

impl Mutes {
    fn cover(&self, id: &str) -> bool {
        let kind = id.split('/').next().unwrap_or_default();
        ["", kind, id].into_iter().any(|name| self.0.contains(name))
    }
}

/// A finding of the last examination.
struct Sighting {
    finding: Diagnosis,
    since: Instant,
    /// Whether it has lasted long enough for a message.
    is_confirmed: bool,
}

/// The findings of the last two examinations.
pub(crate) struct Sightings {
    /// The worst first.
    present: Vec<Sighting>,
    /// The IDs of the findings and incidents that either of them has found. `None` unless both were able to see all.
    open: Option<BTreeSet<String>>,
    absent_nodes: Vec<String>,
    was_complete: bool,
    /// Before this time, a finding may be missing only because a new leader does not know it yet.
    settled: Instant,
}

impl Sightings {
    pub fn new(now: Instant, settling: Duration) -> Self {
        Self {
            present: Vec::new(),
            open: None,
            absent_nodes: Vec::new(),
            was_complete: false,
            settled: now + settling,
        }
    }

    pub fn findings(&self) -> impl Iterator<Item = &Diagnosis> {
        self.present.iter().map(|sighting| &sighting.finding)
    }

    /// Notes an examination that has failed.
    pub fn miss(&mut self) {
        (self.open, self.was_complete) = (None, false);
    }

    pub fn is_current(&self) -> bool {
        self.was_complete
    }

    pub fn observe(&mut self, findings: Vec<Diagnosis>, absent_nodes: Vec<String>, now: Instant) {
        let key = |finding: &Diagnosis| [finding.topic.id.clone(), finding.topic.incident.clone()];
        let all = self.findings().chain(&findings);
        let open = all.flat_map(key).collect();
        self.open = (self.was_complete && now >= self.settled).then_some(open);
        let before = std::mem::take(&mut self.present).into_iter();
        let before = BTreeMap::from_iter(before.map(|old| (key(&old.finding), old)));
        self.present = Vec::from_iter(findings.into_iter().map(|finding| {
            let old = before.get(&key(&finding));
            let since = old.map_or(now, |old| old.since);
            let is_repeated = old.is_some_and(|old| old.finding.severity == finding.severity);
            Sighting {
                is_confirmed: (is_repeated || finding.topic.occasion.is_some())
                    && now - since >= finding.topic.patience,
                finding,
                since,
            }
        }));
        (self.absent_nodes, self.was_complete) = (absent_nodes, true);
    }

    /// Returns what is new to a receiver, and enters that in `told`.
    pub fn news(&self, told: &mut Told, mutes: &Mutes) -> News {
        let mut news = News::default();
        told.retain(|id, incident| {
            let has_ended = self.open.as_ref().is_some_and(|open| !open.contains(id))
                && !self.absent_nodes.contains(&incident.node)
                && !mutes.cover(id);
            news.resolved
                .extend(has_ended.then(|| resolved(id, incident)));
            !has_ended
        });
        let mut incidents = BTreeMap::<&str, Vec<&Sighting>>::new();
        for sighting in &self.present {
            let topic = &sighting.finding.topic;
            // An earlier failover is no consequence of a node's next failure.
            let is_history = topic.id != topic.incident && is_told(topic, told);
            if !is_history && !mutes.cover(&topic.id) && !mutes.cover(&topic.incident) {
                incidents.entry(&topic.incident).or_default().push(sighting);
            }
        }
        for (id, mut members) in incidents {
            let old = told.get(id);
            let is_due = |member: &&Sighting| member.is_confirmed && is_new(&member.finding, told);
            if !members.iter().any(is_due) || old.is_none() && told.len() >= MAX_TOLD {
                continue;
            }
            // The cause comes before its consequences.
            members.sort_by_key(|member| member.finding.topic.id != id);
            let findings = Vec::from_iter(members.iter().map(|member| member.finding.clone()));
            for finding in findings
                .iter()
                .filter(|finding| finding.topic.occasion.is_some())
            {
                told.insert(finding.topic.id.clone(), record(slice::from_ref(finding)));
            }
            told.insert(id.to_owned(), record(&findings));
            news.findings.extend(findings);
        }
        news
    }
}

/// Returns the record of some findings, with their cause first.
fn record(findings: &[Diagnosis]) -> ToldIncident {
    let first = &findings[0];
    let stacks = stacks(findings);
    let stacks = Vec::from_iter(stacks.iter().take(MAX_STACKS).map(|stack| shorten(stack)));
    ToldIncident {
        is_critical: severity(findings) == Some(Severity::Critical),
        problem: format!("{}\n{}", stacks.join(","), shorten(&first.problem)),
        node: first.topic.reporter.clone().unwrap_or_default(),
        occasion: first.topic.occasion.clone().unwrap_or_default(),
    }
}

fn resolved(id: &str, incident: &ToldIncident) -> Resolved {
    let (stacks, problem) = incident
        .problem
        .split_once('\n')
        .unwrap_or(("", &incident.problem));
    Resolved {
        id: id.to_owned(),
        problem: problem.to_owned(),
        stacks: stacks.split_terminator(',').map(str::to_owned).collect(),
    }
}

/// Whether a receiver has got this occasion of a finding.
fn is_told(topic: &Topic, told: &Told) -> bool {
    told.get(&topic.id)
        .is_some_and(|old| topic.occasion.as_ref() == Some(&old.occasion))
}

/// An open incident gets another message only if it has become critical, or has happened again.
fn is_new(finding: &Diagnosis, told: &Told) -> bool {
    let topic = &finding.topic;
    told.get(&topic.incident).is_none_or(|old| {
        finding.severity == Severity::Critical && !old.is_critical
            || topic.occasion.is_some() && !is_told(topic, told)
    })
}

#[cfg(test)]
mod tests {
    use skep_client::doctor::Kind;

    use super::*;

    /// A leader that examines every ten seconds, and one receiver.
    struct Leader {
        sightings: Sightings,
        now: Instant,
        told: Told,
        mutes: Mutes,
        absent: Vec<String>,
    }

    impl Leader {
        fn new() -> Self {
            let now = Instant::now();
            Self {
                sightings: Sightings::new(now, Duration::ZERO),
                now,
                told: Told::new(),
                mutes: Mutes::default(),
                absent: Vec::new(),
            }
        }

        /// Finds the same for some rounds. Returns the messages, with `+` and `-` before each ID.
        fn finds(&mut self, rounds: usize, findings: &[&Diagnosis]) -> Vec<String> {
            let mut messages = Vec::new();
            for _ in 0..rounds {
                self.now += Duration::from_secs(10);
                let findings = findings.iter().copied().cloned().collect();
                self.sightings
                    .observe(findings, self.absent.clone(), self.now);
                let news = self.sightings.news(&mut self.told, &self.mutes);
                let opened = news
                    .findings
                    .iter()
                    .map(|finding| format!("+{}", finding.topic.id));
                let ended = news.resolved.iter().map(|ended| format!("-{}", ended.id));
                messages.extend(
                    Some(String::from_iter(opened.chain(ended))).filter(|ids| !ids.is_empty()),
                );
            }
            messages
        }
    }

    const NONE: [&str; 0] = [];

    fn warning(topic: Topic) -> Diagnosis {
        Diagnosis::new(topic, Severity::Warning, "text".to_owned())
    }

    fn critical(topic: Topic) -> Diagnosis {
        Diagnosis::new(topic, Severity::Critical, "text".to_owned())
    }

    #[test]
    fn a_finding_is_sent_once_after_two_results_and_resolved_once() {
        let (mut leader, down) = (Leader::new(), critical(Kind::Service.of("web")));
        assert_eq!(leader.finds(1, &[&down]), NONE);
        assert_eq!(leader.finds(1, &[]), NONE);
        assert_eq!(leader.finds(9, &[&down]), ["+service/web"]);
        assert_eq!(leader.finds(1, &[]), NONE);
        assert_eq!(leader.finds(9, &[&down]), NONE);
        assert_eq!(leader.finds(9, &[]), ["-service/web"]);
    }

    #[test]
    fn a_dead_server_is_one_message_and_restarts_in_turn_are_none() {
        let risk = |node| critical(Kind::QuorumAtRisk.of("").without(Some(node)));
        let mut leader = Leader::new();
        for node in ["a", "b", "c"] {
            assert_eq!(leader.finds(3, &[&risk(node)]), NONE);
        }
        let (risk, down) = (risk("a"), warning(Kind::NodeDown.of("a")));
        let waits = critical(Kind::Service.of("db").without(Some("a")));
        assert_eq!(leader.finds(2, &[&risk]), NONE);
        assert_eq!(
            leader.finds(9, &[&risk, &down]),
            ["+node-down/a+quorum-at-risk"]
        );
        assert_eq!(leader.finds(9, &[&risk, &waits, &down]), NONE);
        assert_eq!(leader.finds(2, &[&waits]), NONE);
        assert_eq!(leader.finds(9, &[]), ["-node-down/a"]);
    }

    #[test]
    fn a_disk_is_sent_again_when_it_is_full_and_not_resolved_by_the_death_of_its_node() {
        let (low, full) = (warning(Kind::Disk.on("a")), critical(Kind::Disk.on("a")));
        let mut leader = Leader::new();
        assert_eq!(leader.finds(3, &[&low]), ["+disk/a"]);
        assert_eq!(leader.finds(3, &[&full]), ["+disk/a"]);
        assert_eq!(leader.finds(3, &[&low]), NONE);
        assert_eq!(leader.finds(3, &[&full]), NONE);
        leader.absent = vec!["a".to_owned()];
        assert_eq!(leader.finds(9, &[]), NONE);
        leader.absent.clear();
        assert_eq!(leader.finds(1, &[]), ["-disk/a"]);
    }

    #[test]
    fn each_failed_deploy_is_sent_at_once() {
        let mut leader = Leader::new();
        for occasion in ["7", "8"] {
            let mut failed = warning(Kind::Deploy.of("shop"));
            failed.topic.occasion = Some(occasion.to_owned());
            assert_eq!(leader.finds(1, &[&failed]), ["+deploy/shop"]);
            assert_eq!(leader.finds(9, &[&failed]), NONE);
        }
    }

    #[test]
    fn failovers_join_the_message_of_their_node_and_are_never_sent_again() {
        let failover = |name: &str, node| {
            let mut topic = Kind::Failover.of(name).without(node);
            topic.occasion = Some(name.to_owned());
            warning(topic)
        };
        let (mut leader, down) = (Leader::new(), warning(Kind::NodeDown.of("a")));
        let [one, two] = ["1", "2"].map(|name| failover(name, Some("a")));
        assert_eq!(leader.finds(2, &[&down, &one]), NONE);
        assert_eq!(
            leader.finds(9, &[&down, &one, &two]),
            ["+node-down/a+failover/1+failover/2"]
        );
        let later = ["1", "2"].map(|name| failover(name, None));
        assert_eq!(leader.finds(9, &[&later[0], &later[1]]), ["-node-down/a"]);
        assert_eq!(leader.finds(9, &[&down, &one, &two]), ["+node-down/a"]);
        let three = failover("3", Some("a"));
        assert_eq!(
            leader.finds(9, &[&down, &two, &three]),
            ["-failover/1", "+node-down/a+failover/3"]
        );
    }

    #[test]
    fn a_resolved_incident_has_its_stacks_unless_an_older_version_has_recorded_it() {
        let topic = Kind::Disk.of("a").affecting(["b", "c"].map(str::to_owned));
        let mut incident = record(&[warning(topic)]);
        for expected in ["b,c", ""] {
            let Resolved {
                problem, stacks, ..
            } = resolved("disk/a", &incident);
            assert_eq!(
                (&*problem, &*Vec::from_iter(stacks).join(",")),
                ("text", expected)
            );
            incident.problem = problem;
        }
    }

    #[test]
    fn a_new_leader_repeats_nothing_and_resolves_nothing_that_it_cannot_know() {
        let (mut leader, late) = (Leader::new(), warning(Kind::BackupLate.of("")));
        assert_eq!(leader.finds(2, &[&late]), ["+backup-late"]);
        leader.sightings = Sightings::new(leader.now, Duration::from_secs(60));
        assert_eq!(leader.finds(5, &[]), NONE);
        assert_eq!(leader.finds(5, &[&late]), NONE);
        for _ in 0..3 {
            leader.sightings.miss();
            assert_eq!(leader.finds(1, &[]), NONE);
        }
        assert_eq!(leader.finds(1, &[]), ["-backup-late"]);
    }

    #[test]
    fn what_is_muted_waits_for_the_end_of_the_mute() {
        let (web, db) = (
            critical(Kind::Service.of("web")),
            critical(Kind::Service.of("db")),
        );
        for (mute, sent, later) in [
            ("", &NONE[..], "+service/db+service/web"),
            ("service", &NONE, "+service/db+service/web"),
            ("service/web", &["+service/db"], "+service/web"),
        ] {
            let mut leader = Leader::new();
            leader.mutes.0.insert(mute.to_owned());
            assert_eq!(leader.finds(9, &[&web, &db]), sent);
            leader.mutes.0.clear();
            assert_eq!(leader.finds(9, &[&web, &db]), [later]);
        }
    }
}
