//! Places a task with local volumes on the node that has its data, or says why it waits for that node.

use std::sync::Arc;

use skep_model::{
    features::VOLUMES,
    node,
    reason::{Absence, Hold, Obstacle, Waiting as Reason},
    volume::{Scope, is_single},
};
use skep_proto::v1::{Node, TaskState, node_spec::Availability, node_status::State};
use skep_store::{Snapshot, Task};

use super::{
    Scheduler, advice,
    filters::{Filter, Needs},
    node_info::{NodeInfo, group},
    queue::Waiting,
    rank::Rank,
    refuse,
};
use crate::{
    facts::{is_down, is_live},
    ids::{NodeId, ServiceId},
    reconciler::{Plan, View},
    standbys::records,
    volumes::{Anchor, Recorded, Site, Tie, mounted, tasks_on},
};

enum Decision {
    /// The task goes to the node with this index.
    Place(usize),
    Wait(Reason),
    /// The volumes do not choose a node.
    Free,
}

impl Scheduler {
    /// Decides about the only task of `waiting`. Returns `false` if the usual rules must choose its node.
    pub(super) fn place_at_data(
        &mut self,
        task: &Arc<Task>,
        waiting: &mut Waiting,
        view: &View<'_>,
        plan: &mut Plan,
    ) -> bool {
        let site = self.ledger.site(view.snapshot, task);
        let home = self.sides.of_task(view.snapshot, task);
        let needs = Needs::find(task, view.snapshot)
            .at(home)
            .without(&site.closed)
            .pinned();
        let decision = self.decide(task, &site, &needs, view.snapshot);
        (waiting.closed, waiting.is_anchored) = (site.closed, !matches!(decision, Decision::Free));
        match decision {
            Decision::Place(place) => {
                waiting.tasks.clear();
                let resources = self.nodes.assign(place, task);
                self.assign(
                    task.clone(),
                    place,
                    resources,
                    "scheduler assigned task to node",
                    view,
                    plan,
                );
            }
            Decision::Wait(reason) => {
                waiting.explanation = None;
                refuse(task, &reason, view.now, plan);
            }
            Decision::Free => {}
        }
        waiting.is_anchored
    }

    /// Returns the node that has taken the name of one that is down. An engine shares its name with a `swarmd` beside it.
    fn joined_again(&self, old: &NodeInfo) -> Option<&NodeInfo> {
        if !is_down(Some(&old.node)) {
            return None;
        }
        self.nodes.infos().iter().find(|other| {
            !is_down(Some(&other.node))
                && other.name() == old.name()
                && VOLUMES.is_on(&other.node) == VOLUMES.is_on(&old.node)
        })
    }

    fn decide(&self, task: &Task, site: &Site, needs: &Needs, snapshot: &Snapshot) -> Decision {
        if let Some(reason) = site.obstacle(snapshot) {
            return Decision::Wait(reason);
        }
        let find = |id: &NodeId| {
            self.nodes
                .place(id)
                .map(|place| (place, &self.nodes.infos()[place]))
        };
        let has_room = |info: &NodeInfo| !info.has_full_disk() && needs.obstacle(info).is_none();
        let is_reliable = |info: &NodeInfo| {
            Rank::of(info, group(task), &needs.label_rules).failures == 0
                && !(info.has_full_disk() && self.nodes.infos().iter().any(has_room))
        };
        if let Some(Anchor { copy, tie }) = site.anchors.first() {
            let wait = |node: &str, obstacle: Obstacle| {
                let (name, node) = (copy.name.clone(), node.to_owned());
                Decision::Wait(Reason::Volume {
                    name,
                    node,
                    obstacle,
                })
            };
            let node = snapshot.get::<Node>(&copy.node_id).map(|node| &**node);
            if *tie == Tie::Bound
                && is_down(node)
                && records::exists_for(snapshot, &copy.name, &copy.node_id)
            {
                return wait(node.map_or(&copy.node_id, node::name), Obstacle::Lost);
            }
            let Some((place, info)) = find(&NodeId::new(&copy.node_id)) else {
                return match tie {
                    Tie::Bound => wait(&copy.node_id, Obstacle::Left),
                    Tie::Earlier | Tie::Preferred => Decision::Free,
                };
            };
            let is_gone = is_down(Some(&info.node))
                || info.node.spec().availability() != Availability::Active;
            let obstacle = needs.obstacle(info);
            let is_full = matches!(
                obstacle,
                Some(Filter::Resource | Filter::HostPort | Filter::MaxReplicas)
            );
            if !is_gone
                && (obstacle.is_none() || is_full)
                && must_wait(snapshot, task, info, is_full)
            {
                return Decision::Wait(Reason::EarlierTask(info.name().to_owned()));
            }
            let is_temporary =
                is_full || matches!(obstacle, Some(Filter::DiskFault | Filter::LinkLocal));
            match obstacle {
                None if *tie > Tie::Preferred || is_reliable(info) => {
                    return Decision::Place(place);
                }
                // After an election or a restart of the node, it needs a moment to connect again.
                Some(Filter::Available | Filter::Ready) if *tie == Tie::Bound || !is_gone => {
                    let successor = self.joined_again(info).map(|again| again.node.id.clone());
                    return wait(
                        info.name(),
                        Obstacle::Absent {
                            state: state(info),
                            successor,
                        },
                    );
                }
                Some(filter) if *tie == Tie::Bound || *tie == Tie::Earlier && is_temporary => {
                    let details =
                        advice::explain(filter.explain(1), needs, std::slice::from_ref(info));
                    let replaces = advice::replaces(task, needs, snapshot, &self.nodes);
                    return wait(info.name(), Obstacle::Unfit { details, replaces });
                }
                _ => {}
            }
        }
        let others = site
            .others
            .iter()
            .filter_map(|(id, is_owned)| Some((find(id)?, *is_owned)));
        let mut others = others.filter(|((_, info), is_owned)| {
            (*is_owned || info.active_of(ServiceId::of_task(task)) == 0)
                && needs.obstacle(info).is_none()
                && is_reliable(info)
        });
        others
            .next()
            .map_or(Decision::Free, |((place, _), _)| Decision::Place(place))
    }
}

/// Whether a task of the same slot is still stopping on the node, also one of a removed service with the same name.
///
/// Both would write at the same time. A task that is only being prepared can have its node, because it is not
/// started before its own predecessor has stopped.
fn must_wait(snapshot: &Snapshot, task: &Task, info: &NodeInfo, is_full: bool) -> bool {
    let spec = ServiceId::of_task(task).find(snapshot).map(|it| it.spec());
    mounted(snapshot, task).iter().any(|volume| {
        // Replicas that share a copy do not wait for each other.
        let is_own = spec.is_some_and(|spec| {
            volume.belongs_to_slot(spec) && (is_single(spec) || volume.scope == Scope::Slot)
        });
        tasks_on(snapshot, &volume.name, &info.node.id).any(|other| {
            let is_predecessor = other.service_id == task.service_id && other.slot == task.slot;
            !is_live(other)
                && other.service_annotations().name == task.service_annotations().name
                && (is_own || other.slot == task.slot)
                && (is_full || !is_predecessor || task.desired_state() != TaskState::Ready)
        })
    })
}

fn state(info: &NodeInfo) -> Absence {
    match (info.node.status().state(), info.node.spec().availability()) {
        (State::Down, _) => Absence::Down,
        (_, Availability::Pause) => Absence::Paused,
        (_, Availability::Drain) => Absence::Drained,
        _ => Absence::NotReady,
    }
}

/// Returns the reason why a task must not use the copy on its node.
pub(super) fn closed(copy: &Recorded, info: &NodeInfo) -> Reason {
    let (name, node) = (copy.name.clone(), info.name().to_owned());
    match Hold::of(copy).filter(|_| !copy.outdated) {
        Some(hold) => Reason::Held(name, hold),
        None => Reason::Outdated { name, node },
    }
}
