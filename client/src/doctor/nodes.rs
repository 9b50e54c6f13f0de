//! Checks the nodes: their state, identities, engines and certificates.

use std::collections::BTreeMap;

use skep_model::{
    executor, features,
    machine::{Pair, Pairs},
    node::{self, has_plugin},
    reason::Notice,
};
use skep_proto::v1::{Node, NodeRole, issuance_status::State as Issuance, node_status::State};

use super::{
    advice,
    facts::{Facts, is_engine},
    finding::{Diagnosis, Severity},
    managers::validity,
    topic::Kind,
};

/// The time in which a CA that works issues a certificate, in seconds.
const MAX_ISSUANCE_SECONDS: i64 = 10;

pub(super) fn check(facts: &Facts, findings: &mut Vec<Diagnosis>) {
    let pairs = Pairs::among(&facts.nodes);
    for node in &facts.nodes {
        match pairs
            .of(&node.id)
            .filter(|_| node.status().state() == State::Down)
        {
            Some(pair) => findings.extend(half_down(facts, pair, node)),
            None => state(facts, node, findings),
        }
        certificate(facts, node, findings);
        findings.extend(renewal(facts, node));
    }
    findings.extend(versions(facts));
}

/// Reports an upgrade that is not complete.
fn versions(facts: &Facts) -> Option<Diagnosis> {
    mixed_versions(&facts.nodes).map(|versions| Diagnosis {
        severity: Severity::Warning,
        topic: Kind::Versions.of(""),
        problem: format!("the nodes run different versions: {versions}"),
        consequence:
            "Newer features are refused or wait while an older node would have to provide them."
                .to_owned(),
        remedy: "upgrade the remaining nodes, one after the other: swarmctl cluster upgrade"
            .to_owned(),
    })
}

/// Returns which nodes run which version of Skep, if there are several.
pub fn mixed_versions(all: &[Node]) -> Option<String> {
    let mut nodes = BTreeMap::<_, Vec<_>>::new();
    for node in all
        .iter()
        .filter(|it| it.description.is_some() && !is_engine(it))
    {
        let version = features::release(node);
        nodes
            .entry(version)
            .or_default()
            .push(node::name(node).to_owned());
    }
    nodes.values_mut().for_each(|names| names.sort());
    let groups = nodes.iter().map(|(version, names)| match &names[..] {
        [first, _, _, ..] => format!("{version} on {first} and {} others", names.len() - 1),
        names => format!("{version} on {}", names.join(" and ")),
    });
    (nodes.len() > 1).then(|| Vec::from_iter(groups).join("; "))
}

fn state(facts: &Facts, node: &Node, findings: &mut Vec<Diagnosis>) {
    let (name, id, status) = (node::name(node).to_owned(), &node.id, node.status());
    if Notice::DuplicateIdentity.begins(&status.message) {
        findings.push(Diagnosis {
            severity: Severity::Critical,
            topic: Kind::NodeCopied.of(&name),
            problem: format!("{name}: {}", status.message),
            consequence: "Only one of the machines runs tasks. This happens if a machine is copied after it has \
                          joined."
                .to_owned(),
            remedy: "on the cloned machine: leave (swarmd leave --force), and join again (swarmctl cluster \
                     join-token worker). This finding ends two minutes later"
                .to_owned(),
        });
        return;
    }
    match status.state() {
        State::Disconnected if !status.message.is_empty() => findings.push(Diagnosis {
            severity: Severity::Critical,
            topic: Kind::NodeUnable.of(&name).without(Some(&name)),
            problem: format!("{name} cannot run tasks: {}", status.message),
            consequence: "It gets no new tasks. If this lasts, its tasks are started elsewhere."
                .to_owned(),
            remedy: match has_plugin(node, executor::PLUGIN, executor::OCI) {
                true => {
                    format!("wait for its boot, or read its log (on {name}: journalctl -u swarmd)")
                }
                false => format!("on {name}: systemctl restart docker"),
            },
        }),
        State::Down => {
            let is_replaced = facts.nodes.iter().any(|other| {
                let is_ready = other.status().state() == State::Ready;
                is_ready
                    && !name.is_empty()
                    && node::name(other) == name
                    && is_engine(other) == is_engine(node)
            });
            findings.push(match is_replaced {
                true => Diagnosis {
                    severity: Severity::Warning,
                    topic: Kind::NodeRejoined.of(&name),
                    problem: format!(
                        "{name} has joined again, and its old entry {id} is still there"
                    ),
                    consequence: "The name is ambiguous, so commands need the ID.".to_owned(),
                    remedy: advice::remove(facts, &[node]),
                },
                false => expired(facts, node).unwrap_or_else(|| down(facts, &[node])),
            });
        }
        _ => {}
    }
}

/// Reports a worker that is down and cannot return without a join token.
fn expired(facts: &Facts, node: &Node) -> Option<Diagnosis> {
    let (_, end) = validity(&node.certificate().certificate)?;
    let name = node::name(node);
    (end < facts.now && node.role() == NodeRole::Worker && !is_engine(node)).then(|| Diagnosis {
        problem: format!("{name} is down, and its certificate has expired"),
        remedy: format!(
            "start it ({}), get a token (swarmctl cluster join-token worker), and bring it back (on {name}: swarmd \
             reconnect --join-token TOKEN MANAGER). If it is lost: {}",
            advice::start(node),
            advice::remove(facts, &[node])
        ),
        ..down(facts, &[node])
    })
}

/// Reports a machine whose nodes are all down.
fn down(facts: &Facts, nodes: &[&Node]) -> Diagnosis {
    let name = nodes.first().map_or("", |it| node::name(it));
    let mut volumes = facts.volumes.iter().filter(|it| !it.services.is_empty());
    let start = Vec::from_iter(nodes.iter().map(|it| advice::start(it))).join("; ");
    Diagnosis {
        severity: Severity::Warning,
        topic: Kind::NodeDown.of(name),
        problem: format!("{name} is down"),
        consequence: match volumes.find(|it| nodes.iter().any(|node| it.node_id == node.id)) {
            Some(volume) => format!(
                "It has the data of tasks, such as the volume {}. Tasks that are bound to it wait.",
                volume.name
            ),
            None => "Its tasks run on other nodes if those have enough resources.".to_owned(),
        },
        remedy: format!(
            "start it ({start}). If it is lost: {}",
            advice::remove(facts, nodes)
        ),
    }
}

/// Reports a node that is down on a machine with two.
fn half_down(facts: &Facts, pair: &Pair, node: &Node) -> Option<Diagnosis> {
    let (name, both) = (node::name(node), [&pair.engine, &pair.swarmd]);
    if both.iter().all(|it| it.status().state() == State::Down) {
        return (node.id == pair.engine.id).then(|| down(facts, &both));
    }
    Some(match node.id == pair.engine.id {
        // The removal of its node would lock the engine out.
        true => Diagnosis {
            problem: format!("the Docker engine of {name} is down"),
            remedy: format!("start Docker ({})", advice::start(node)),
            ..down(facts, &[node])
        },
        false => Diagnosis {
            problem: format!("swarmd on {name} is down"),
            consequence: "The containers of its Docker engine keep running.".to_owned(),
            ..down(facts, &[node])
        },
    })
}

fn certificate(facts: &Facts, node: &Node, findings: &mut Vec<Diagnosis>) {
    // A node that is down has a finding already.
    if node.status().state() != State::Ready {
        return;
    }
    let Some((start, end)) = validity(&node.certificate().certificate) else {
        return;
    };
    let life = end.as_second() - start.as_second();
    let left = end.as_second() - facts.now.as_second();
    // Nodes renew a certificate after 50 to 80 % of its lifetime. If less than 10 % is left, the renewal has failed.
    if left * 10 >= life {
        return;
    }
    let name = node::name(node).to_owned();
    findings.push(Diagnosis {
        severity: Severity::Critical,
        topic: Kind::Certificate.on(&name),
        problem: match left {
            ..0 => format!("the certificate of {name} has expired"),
            left => format!(
                "the certificate of {name} expires in {} hours and was not renewed",
                left / 3600
            ),
        },
        consequence: "Then the node cannot connect to the managers any more without a join token."
            .to_owned(),
        remedy: format!(
            "check its clock and its log (on {name}: journalctl -u swarmd), and try again (on {name}: systemctl \
             restart swarmd)"
        ),
    });
}

/// Reports a request for a certificate that stays open. It has replaced the stored certificate, whose end is unknown.
fn renewal(facts: &Facts, node: &Node) -> Option<Diagnosis> {
    let state = node.certificate().status().state();
    let is_stuck = matches!(state, Issuance::Renew | Issuance::Failed)
        && node.status().state() == State::Ready
        && facts.seconds_since(node.meta().updated_at) > MAX_ISSUANCE_SECONDS;
    let mut members = facts.raft.iter().flat_map(|it| &it.members);
    let leader = members.find(|it| it.leader).filter(|_| is_stuck)?;
    Some(Diagnosis {
        severity: Severity::Warning,
        topic: Kind::Renewal.on(node::name(node)),
        problem: format!(
            "the managers do not issue a new certificate to {}",
            node::name(node)
        ),
        consequence:
            "When its certificate expires, the node cannot connect to the managers any more."
                .to_owned(),
        remedy: format!(
            "fix the cause, such as an external CA that is down (on {}: journalctl -u swarmd)",
            facts.node_name(&leader.node_id)
        ),
    })
}
