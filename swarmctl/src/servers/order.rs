//! Decides which node is upgraded or rebooted next, whether the cluster can bear that, and whether the node is back.

use std::time::Duration;

use skep_model::{node::has_plugin, overlay::OVERLAY};

use super::{
    checks::Findings,
    facts::Facts,
    view::{View, votes},
};

/// Checks that a server is a node of this cluster.
pub(crate) fn check_member(facts: &Facts, view: &View, findings: &mut Findings) {
    let text = match &facts.member {
        None => {
            "it is not a member of a cluster; leave it out, or add it with `swarmctl cluster setup`"
        }
        Some(it) if it.cluster_id != view.cluster.id => {
            "it is a member of another cluster; leave it out, or choose that cluster with --context"
        }
        Some(it) if view.node(&it.node_id).is_none() => {
            "the cluster has removed its node; leave it out"
        }
        _ => return,
    };
    findings.error(&facts.host, text);
}

/// Checks that the tasks of a member survive a restart of its unit.
pub(crate) fn check_unit(facts: &Facts, findings: &mut Findings) {
    let text = match facts.member {
        None => return,
        _ if facts.program.is_empty() => "it has no unit swarmd.service; upgrade it by hand",
        _ if facts.stops_tasks => {
            "a restart of its unit would stop its tasks; set KillMode=process, and remove `--on-stop stop`"
        }
        _ => return,
    };
    findings.error(&facts.host, text);
}

/// Returns the rank of a node. Nodes with a lower one come first.
///
/// A node that is down comes first, because its restart risks nothing and can repair a failed upgrade. The leader comes
/// last, because an older manager stops when it receives data that it does not know.
pub(crate) fn rank(view: &View, id: &str) -> u8 {
    match view.member(id) {
        Some(member) if member.leader => 4,
        Some(member) if votes(member) => 3,
        Some(_) => 0,
        None if view.check_up(id, false).is_ok() => 2,
        None => 1,
    }
}

/// Checks that the cluster keeps its quorum while a node restarts. Managers in `repaired` count as reachable.
///
/// One or two managers lose it at every restart. That is accepted, because there is no other way.
pub(crate) fn check_quorum(view: &View, id: &str, repaired: &[&str]) -> Result<(), String> {
    let voters = Vec::from_iter(view.members.iter().filter(|it| !it.learner));
    let absent = voters
        .iter()
        .filter(|it| !votes(it) && !repaired.contains(&&*it.node_id));
    let absent = Vec::from_iter(absent.map(|it| view.name(&it.node_id)));
    let remaining = (voters.len() - absent.len()).saturating_sub(1);
    match !view.member(id).is_some_and(votes) || absent.is_empty() || remaining > voters.len() / 2 {
        true => Ok(()),
        false => Err(format!(
            "the cluster would lose its quorum while this manager restarts; first start or demote {}",
            absent.join(" and ")
        )),
    }
}

/// Checks that the node is up with the new version, and that all nodes that were up before are up again.
pub(crate) fn check_back(before: &View, now: &View, id: &str, version: &str) -> Result<(), String> {
    now.check_up(id, before.member(id).is_some())?;
    if now.version(id) != version {
        let (name, old) = (now.name(id), now.version(id));
        return Err(format!("node {name} still reports version {old}"));
    }
    let mut others = now
        .nodes
        .iter()
        .filter(|it| before.check_up(&it.id, false).is_ok());
    others.try_for_each(|it| {
        let voted = before.member(&it.id).is_some_and(votes);
        now.check_up(&it.id, voted && now.member(&it.id).is_some())
    })
}

/// Returns the time after which the leader has certainly noticed that a node sends no heartbeats.
pub(crate) fn silence(view: &View) -> Duration {
    let period = view.cluster.spec().dispatcher().heartbeat_period;
    let period = period.and_then(|it| Duration::try_from(it).ok());
    // The leader waits for three periods, which it varies a little.
    period
        .filter(|it| !it.is_zero())
        .unwrap_or(Duration::from_secs(5))
        .saturating_mul(4)
}

/// Returns the names of the nodes of Skep that are not among `ids`.
pub(crate) fn left_out<'a>(view: &'a View, ids: &[&str]) -> Vec<&'a str> {
    let others = view.nodes.iter().filter(|it| !ids.contains(&&*it.id));
    let of_skep = others.filter(|it| !has_plugin(it, "Network", OVERLAY));
    of_skep.map(|it| view.name(&it.id)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn broken_nodes_come_first_then_workers_and_the_leader_last() {
        let view = View::of("LMWwmW");
        let mut ids = ["n1", "n2", "n3", "n4", "n5", "n6"];
        ids.sort_by_key(|id| rank(&view, id));
        assert_eq!(ids, ["n5", "n4", "n3", "n6", "n2", "n1"]);
    }

    #[test]
    fn a_manager_restarts_only_if_the_others_keep_the_quorum() {
        let check = |letters, id| check_quorum(&View::of(letters), id, &[]);
        for (letters, id) in [
            ("LMM", "n1"),
            ("LMMMm", "n2"),
            ("LMm", "n3"),
            ("LMmW", "n4"),
            ("L", "n1"),
            ("LM", "n2"),
        ] {
            assert_eq!(check(letters, id), Ok(()), "{id} of {letters}");
        }
        for letters in ["LMm", "LMMm", "LMMmm"] {
            assert!(check(letters, "n2").is_err(), "{letters}");
        }
        assert!(check("LMm", "n1").unwrap_err().ends_with("demote n3"));
        assert_eq!(check_quorum(&View::of("LMm"), "n2", &["n3"]), Ok(()));
    }

    #[test]
    fn a_learner_does_not_count_towards_the_quorum() {
        let mut view = View::of("LMmMM");
        (view.members[3].learner, view.members[4].learner) = (true, true);
        assert!(check_quorum(&view, "n2", &[]).is_err());
    }

    #[test]
    fn a_node_is_back_when_it_has_the_new_version_and_no_other_is_lost() {
        let back =
            |before, now, version| check_back(&View::of(before), &View::of(now), "n2", version);
        assert_eq!(back("MLMw", "LMMw", "0.1.0"), Ok(()));
        assert!(
            back("LMM", "LMM", "0.2.0")
                .unwrap_err()
                .contains("version 0.1.0")
        );
        assert!(
            back("LMM", "LmM", "0.1.0")
                .unwrap_err()
                .contains("n2 is not ready")
        );
        assert!(back("LMM", "LWM", "0.1.0").unwrap_err().contains("voter"));
        assert!(back("LMW", "LMw", "0.1.0").unwrap_err().contains("n3"));
    }

    #[test]
    fn only_members_whose_tasks_survive_are_upgraded() {
        let check = |facts: Facts| {
            let mut findings = Findings::default();
            check_member(&facts, &View::of("LW"), &mut findings);
            check_unit(&facts, &mut findings);
            findings
        };
        let ours = || Facts::member(2, "ours", false);
        assert_eq!(check(ours()), Findings::default());
        check(Facts::bare(2)).assert_error("not a member");
        check(Facts::member(2, "theirs", false)).assert_error("another cluster");
        check(Facts::member(3, "ours", false)).assert_error("removed");
        let (mut by_hand, mut stopping) = (ours(), ours());
        (by_hand.program, stopping.stops_tasks) = (String::new(), true);
        check(by_hand).assert_error("no unit");
        check(stopping).assert_error("KillMode");
    }
}
