//! Checks the managers: quorum, replication, and the root certificate.

use jiff::Timestamp;
use skep_model::labels::RESTORED;
use skep_proto::{skep::GetRaftStatusResponse, v1::node_status::State};
use x509_parser::{parse_x509_certificate, pem::parse_x509_pem};

use super::{
    facts::Facts,
    finding::{Finding, Severity},
};

/// The number of log entries that a manager may lag behind. The Prometheus alert rules use the same value.
const MAX_LAG: u64 = 10_000;

/// The root certificate is reported this many days before it expires. The Prometheus alert rules use the same value.
const ROOT_DAYS: i64 = 90;

const DAY: i64 = 24 * 3600;

pub(super) fn check(facts: &Facts, findings: &mut Vec<Finding>) {
    findings.extend(
        facts
            .cluster
            .spec()
            .annotations()
            .labels
            .get(RESTORED)
            .map(|time| Finding {
                severity: Severity::Critical,
                check: "managers",
                problem: format!("the cluster was restored from a backup of {time}, and waits"),
                consequence: "No task is started, stopped or replaced.".to_owned(),
                remedy: "swarmctl cluster resume".to_owned(),
            }),
    );
    if let Some(raft) = &facts.raft {
        quorum(facts, raft, findings);
        lag(facts, raft, findings);
    }
    let is_explained = findings.iter().any(|it| it.severity == Severity::Critical);
    if let Some(reason) = facts.silence.as_ref().filter(|_| !is_explained) {
        findings.push(Finding {
            severity: Severity::Critical,
            check: "quorum",
            problem: format!("the managers do not answer: {reason}"),
            consequence: "Tasks keep running, but nothing can be changed or repaired.".to_owned(),
            remedy: "swarmctl cluster members".to_owned(),
        });
    }
    root(facts, findings);
}

fn quorum(facts: &Facts, raft: &GetRaftStatusResponse, findings: &mut Vec<Finding>) {
    let Some(quorum) = raft.quorum else {
        return;
    };
    let (reachable, voters, needed) = (quorum.reachable, quorum.voters, quorum.needed);
    if reachable < needed {
        findings.push(Finding {
            severity: Severity::Critical,
            check: "quorum",
            problem: format!("{reachable} of {voters} managers are reachable, and {needed} are needed"),
            consequence: "Tasks keep running, but nothing can be changed or repaired.".to_owned(),
            remedy: "start the other managers. If they are lost for good, start one manager with: swarmd \
                     --force-new-cluster"
                .to_owned(),
        });
    } else if reachable == needed && reachable < voters {
        findings.push(Finding {
            severity: Severity::Critical,
            check: "quorum",
            problem: format!(
                "{reachable} of {voters} managers are reachable, and all of them are needed"
            ),
            consequence: "If one more fails, nothing can be changed or repaired.".to_owned(),
            remedy: "start the other managers, or replace them".to_owned(),
        });
    }
    if voters > 1 && voters % 2 == 0 {
        findings.push(Finding {
            severity: Severity::Warning,
            check: "quorum",
            problem: format!("the number of managers is even: {voters}"),
            consequence: format!(
                "It tolerates no more failures than {}, and one more machine can cause one.",
                voters - 1
            ),
            remedy: "add a manager (swarmctl cluster join-token manager) or demote one (swarmctl node demote NODE)"
                .to_owned(),
        });
    }
    let dead = raft.members.iter();
    for member in dead.filter(|member| member.reachable == Some(false)) {
        let (name, id) = (facts.node_name(&member.node_id), &member.node_id);
        findings.push(Finding {
            severity: Severity::Warning,
            check: "quorum",
            problem: format!("manager {name} ({}) does not answer", member.addr),
            consequence: "It still counts as a member, so the cluster tolerates one failure less."
                .to_owned(),
            remedy: format!(
                "start it. If it is lost: swarmctl node demote {id} && swarmctl node rm {id}"
            ),
        });
    }
}

fn lag(facts: &Facts, raft: &GetRaftStatusResponse, findings: &mut Vec<Finding>) {
    let matched = raft.members.iter().map(|member| member.matched_index);
    let end = matched.max().unwrap_or(0).max(raft.last_index);
    let lags = raft.members.iter().map(|member| {
        // 0 means unknown. An unreachable member has a finding already.
        let is_known = member.matched_index > 0 && member.reachable != Some(false);
        let lag = if is_known {
            end - member.matched_index
        } else {
            0
        };
        (member.raft_id, facts.node_name(&member.node_id), lag)
    });
    for (raft_id, name, lag) in lags {
        let own = raft.committed_index.saturating_sub(raft.applied_index);
        let lag = if raft_id == raft.raft_id { own } else { lag };
        if lag > MAX_LAG {
            findings.push(Finding {
                severity: Severity::Warning,
                check: "replication",
                problem: format!("manager {name} lacks {lag} entries of the log"),
                consequence: "It cannot take over when the leader fails. Its disk or its network may be too slow."
                    .to_owned(),
                remedy: format!("on {name}: journalctl -u swarmd"),
            });
        }
    }
}

fn root(facts: &Facts, findings: &mut Vec<Finding>) {
    let root = facts.cluster.root_ca();
    if let Some((_, end)) = validity(&root.ca_cert) {
        let days = (end.as_second() - facts.now.as_second()).div_euclid(DAY);
        if days < ROOT_DAYS {
            findings.push(Finding {
                severity: if days < 7 {
                    Severity::Critical
                } else {
                    Severity::Warning
                },
                check: "certificates",
                problem: match days {
                    ..0 => "the root certificate has expired".to_owned(),
                    days => format!("the root certificate expires in {days} days"),
                },
                consequence: "Without it, no node can connect to the managers.".to_owned(),
                remedy: "swarmctl cluster ca --rotate".to_owned(),
            });
        }
    }
    if root.root_rotation.is_none() {
        return;
    }
    let away = facts.nodes.iter();
    let away = away.filter(|node| node.status().state() == State::Down);
    let names: Vec<_> = away.map(|node| facts.node_name(&node.id)).collect();
    if !names.is_empty() {
        findings.push(Finding {
            severity: Severity::Warning,
            check: "certificates",
            problem: format!(
                "the rotation of the root CA waits for nodes that are down: {}",
                names.join(", ")
            ),
            consequence: "Until it ends, every node trusts the old root CA, too.".to_owned(),
            remedy: format!(
                "start them, or remove them: swarmctl node rm {}",
                names.join(" ")
            ),
        });
    }
}

/// Returns the time span in which the first certificate of a PEM text is valid.
pub(super) fn validity(pem: &[u8]) -> Option<(Timestamp, Timestamp)> {
    let (_, pem) = parse_x509_pem(pem).ok()?;
    let (_, certificate) = parse_x509_certificate(&pem.contents).ok()?;
    let validity = certificate.validity();
    let moment = |time: i64| Timestamp::from_second(time).ok();
    Some((
        moment(validity.not_before.timestamp())?,
        moment(validity.not_after.timestamp())?,
    ))
}
