//! Updates and drains that wait for a member of a quorum.

use skep_model::{labels::QUORUM, service::scale};
use skep_proto::v1::node_spec::Availability;

use super::*;

/// Returns the problems of a cluster in which an update and a drain have begun this many seconds ago.
fn problems(seconds: i64) -> Vec<String> {
    let mut facts = healthy();
    let spec = facts.services[0].spec_mut();
    scale(spec, 2).unwrap();
    let labels = &mut spec.annotations_mut().labels;
    labels.insert(QUORUM.to_string(), "db".to_owned());
    facts.tasks[0].slot = 1;
    facts.services[0].update_status = Some(UpdateStatus {
        state: UpdateState::Updating.into(),
        message: "update in progress; it waits for a member".to_owned(),
        started_at: at(NOW - seconds),
        completed_at: None,
    });
    let node = &mut facts.nodes[1];
    node.spec_mut().set_availability(Availability::Drain);
    node.meta_mut().updated_at = at(NOW - seconds);
    let found = findings(&facts).into_iter();
    found.map(|finding| finding.problem).collect()
}

#[test]
fn only_a_wait_for_a_member_that_lasts_is_a_problem() {
    assert_eq!(problems(30), [""; 0]);
    assert_eq!(
        problems(90),
        [
            "the update of web waits for a member",
            "the drain of host-2 waits for the quorum db, whose member web.2 is down"
        ]
    );
}
