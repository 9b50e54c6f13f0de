//! Decides which servers join which cluster, and in which role.

use super::addresses::Address;
use crate::servers::{Facts, Findings, View, votes};

/// The number of managers, unless the user asks for another one. Such a cluster survives the loss of any server.
const MANAGERS: usize = 3;

/// The part of a server in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Part {
    pub is_new: bool,
    pub is_manager: bool,
    /// The address of a new server, once the network is chosen.
    pub address: Option<Address>,
}

/// Checks the memberships. Returns the index of a manager of the cluster, or `None` if there is no cluster yet.
///
/// Only the first server decides the cluster. So a mistake in the other names cannot add servers to another cluster.
pub(super) fn entrance(servers: &[&Facts], findings: &mut Findings) -> Option<usize> {
    let first = servers.first()?;
    let ours = first.member.as_ref().map(|it| &it.cluster_id);
    for facts in servers {
        let text = match (&facts.member, ours) {
            (Some(member), None) => format!(
                "it is a member of cluster {}; leave it out, or name it first to add the others to that cluster",
                member.cluster_id
            ),
            (Some(member), Some(ours)) if member.cluster_id != *ours => format!(
                "it is a member of another cluster than {}; leave it out, or run `swarmd leave` there",
                first.host
            ),
            (Some(_), _) if !facts.is_running => {
                "it is a member, but its unit does not run; run `systemctl start swarmd` there".into()
            }
            (None, _) if !facts.missing_state.is_empty() => format!(
                "it is a cluster member, but its state is missing from {}; mount that disk. If the state is lost, run \
                 `systemctl stop swarmd && rm /etc/swarmd.member` there",
                facts.missing_state
            ),
            (None, _) if facts.has_engine_in_swarm => {
                "its Docker engine is a member of a swarm; leave it out, or see `swarmctl takeover --help`".into()
            }
            (None, _) if facts.has_process => {
                "a swarmd runs there that setup does not know; leave it out, or stop that swarmd".into()
            }
            _ => continue,
        };
        findings.error(&facts.host, text);
    }
    let ours = ours?;
    let mut members = servers.iter().map(|it| it.member.as_ref());
    let found = members.position(|it| it.is_some_and(|it| it.is_manager && it.cluster_id == *ours));
    if found.is_none() {
        findings.error(
            &first.host,
            "it is a worker; name a manager of its cluster first",
        );
    }
    found
}

/// Returns the part of each server. `view` is empty for a new cluster. Members keep their roles.
pub(super) fn parts(
    servers: &[&Facts],
    view: &View,
    managers: Option<usize>,
    findings: &mut Findings,
) -> Vec<Part> {
    let new = servers.iter().filter(|it| it.member.is_none()).count();
    let mut vacant = vacancies(view.members.len(), new, managers, findings);
    let mut parts = Vec::<Part>::new();
    for facts in servers {
        let host = &facts.host;
        if let Some(member) = &facts.member {
            if view.is_of_original(&member.node_id) {
                let text = "it belongs to the cluster from whose backup this one was restored; leave it out";
                findings.error(host, text);
            } else if view.node(&member.node_id).is_none() {
                let text = "the cluster has removed its node; run `swarmd leave --force` there, and repeat this";
                findings.error(host, text);
            } else if let Err(problem) = view.check_up(&member.node_id, false) {
                findings.warn(
                    host,
                    format!("{problem}; `swarmctl doctor` looks for the cause"),
                );
            }
            parts.push(Part {
                is_new: false,
                is_manager: view.member(&member.node_id).is_some(),
                address: None,
            });
            continue;
        }
        parts.push(Part {
            is_new: true,
            is_manager: vacant > 0,
            address: None,
        });
        vacant = vacant.saturating_sub(1);
    }
    if parts.iter().any(|part| part.is_new && !part.is_manager) {
        for absent in view.members.iter().filter(|member| !votes(member)) {
            let id = &absent.node_id;
            let text = format!(
                "it does not answer, but keeps its place as a manager; if it is lost, replace it with a worker: \
                 swarmctl node demote {id} && swarmctl node rm {id} && swarmctl node promote WORKER"
            );
            findings.warn(view.name(id), text);
        }
    }
    parts
}

/// Returns how many of the new servers become managers.
fn vacancies(present: usize, new: usize, wanted: Option<usize>, findings: &mut Findings) -> usize {
    let Some(wanted) = wanted else {
        // Two managers fail more often than one, because the cluster needs both.
        return match present + new >= MANAGERS {
            true => MANAGERS.saturating_sub(present),
            false => usize::from(present == 0),
        };
    };
    let flag = format!("--managers {wanted}");
    if wanted < present {
        let text = format!(
            "the cluster has {present} already; `swarmctl node demote` makes a manager a worker"
        );
        findings.error(&flag, text);
    } else if wanted > present + new {
        let text = format!(
            "the managers and the new servers are only {}; name more servers, or use `swarmctl node promote`",
            present + new
        );
        findings.error(&flag, text);
    } else if wanted.is_multiple_of(2) {
        let text = format!(
            "they survive no more failures than {}; prefer an odd number",
            wanted - 1
        );
        findings.warn(&flag, text);
    }
    wanted.saturating_sub(present)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn enter(servers: &[Facts]) -> (Option<usize>, Findings) {
        let mut findings = Findings::default();
        (entrance(&Vec::from_iter(servers), &mut findings), findings)
    }

    /// Returns the roles of `new` servers that are added to the cluster that `letters` describes.
    fn roles(letters: &str, new: u8, managers: Option<usize>) -> (String, Findings) {
        let servers = Vec::from_iter((0..new).map(|it| Facts::bare(it + 10)));
        let (servers, mut findings) = (Vec::from_iter(&servers), Findings::default());
        let parts = parts(&servers, &View::of(letters), managers, &mut findings);
        let roles = parts.iter().map(|it| if it.is_manager { 'M' } else { 'W' });
        (roles.collect(), findings)
    }

    #[test]
    fn the_first_server_decides_the_cluster() {
        let (manager, worker) = (
            Facts::member(1, "ours", true),
            Facts::member(2, "ours", false),
        );
        let none = Findings::default;
        assert_eq!(enter(&[Facts::bare(1), Facts::bare(2)]), (None, none()));
        assert_eq!(enter(&[manager.clone(), Facts::bare(3)]), (Some(0), none()));
        assert_eq!(enter(&[worker.clone(), manager.clone()]), (Some(1), none()));
        enter(&[worker, Facts::bare(3)])
            .1
            .assert_error("name a manager");
        enter(&[Facts::bare(3), manager])
            .1
            .assert_error("h1: it is a member of cluster ours");
    }

    #[test]
    fn a_member_of_another_cluster_is_refused() {
        let beside = |other| enter(&[Facts::member(1, "ours", true), other]).1;
        beside(Facts::member(2, "theirs", true)).assert_error("h2: it is a member of another");
        let (mut engine, mut unknown) = (Facts::bare(2), Facts::bare(2));
        (engine.has_engine_in_swarm, unknown.has_process) = (true, true);
        beside(engine).assert_error("Docker engine");
        beside(unknown).assert_error("does not know");
    }

    #[test]
    fn a_stopped_or_removed_member_is_reported() {
        let mut member = Facts::member(2, "ours", true);
        let mut findings = Findings::default();
        parts(&[&member], &View::of("L"), None, &mut findings);
        findings.assert_error("has removed");
        member.is_running = false;
        enter(&[member]).1.assert_error("systemctl start");
    }

    #[test]
    fn a_cluster_gets_three_managers_or_one_but_never_two() {
        for (cluster, new, expected) in [
            ("", 1, "M"),
            ("", 2, "MW"),
            ("", 3, "MMM"),
            ("", 5, "MMMWW"),
            ("L", 1, "W"),
            ("LW", 1, "W"),
            ("LW", 3, "MMW"),
            ("LM", 2, "MW"),
            ("LMMMM", 1, "W"),
        ] {
            let expected = (expected.to_owned(), Findings::default());
            assert_eq!(roles(cluster, new, None), expected, "{cluster} and {new}");
        }
    }

    #[test]
    fn a_manager_that_does_not_answer_keeps_its_place_with_a_warning() {
        let (roles, findings) = roles("LMm", 1, None);
        assert_eq!(roles, "W");
        assert!(findings.warnings.concat().contains("node demote n3"));
    }

    #[test]
    fn a_number_of_managers_is_honoured_or_refused() {
        assert_eq!(roles("", 3, Some(1)), ("MWW".into(), Findings::default()));
        assert_eq!(
            roles("LMM", 3, Some(5)),
            ("MMW".into(), Findings::default())
        );
        assert!(roles("", 2, Some(2)).1.warnings[0].contains("odd"));
        roles("LMM", 1, Some(1)).1.assert_error("demote");
        roles("LWW", 1, Some(3)).1.assert_error("promote");
    }
}
