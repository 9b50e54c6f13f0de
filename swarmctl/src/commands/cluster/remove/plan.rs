//! Decides whether a server can be removed, and by which steps. The steps that are done already are left out.

use std::fmt;

use skep_model::{
    ability::Ability,
    cluster_image,
    features::VOLUMES,
    machine,
    node::label,
    task::slot_name,
    volume::{
        account::{self, Account, Loss},
        directory::is_directory,
    },
};
use skep_proto::{
    skep::{ClusterImage, LocalVolume, StoredVolume},
    v1::{Node, NodeRole, node_spec::Availability, node_status::State},
};

use super::situation::Situation;
use crate::{
    commands::{members, volume::last_copy},
    servers::{Findings, View, votes},
};

/// One step of a removal.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// The node stays active meanwhile, so that a task can start there again if its move fails.
    MoveVolumes(Vec<String>),
    /// Has the names of the tasks.
    Drain(Vec<String>),
    /// Waits until the leader has copied these images, which only this node has.
    SaveImages(Vec<String>),
    Demote,
    /// The settings of a server that cannot be reached keep a token.
    ReplaceTokens,
    RemoveNode,
    /// Waits until the leader has replaced the copies of these images. The server keeps its own until then.
    RestoreImages(Vec<String>),
    Leave,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (text, names): (_, &[String]) = match self {
            Self::MoveVolumes(names) => ("move volumes to other nodes, with their tasks", names),
            Self::Drain(names) => ("drain the node", names),
            Self::SaveImages(names) => ("wait until another node has these images", names),
            Self::Demote => ("demote the manager", &[]),
            Self::ReplaceTokens => ("replace the join tokens, because the server keeps one", &[]),
            Self::RemoveNode => ("remove the node from the cluster", &[]),
            Self::RestoreImages(names) => ("wait until enough nodes have these images", names),
            Self::Leave => (
                "disable swarmd, and delete its join token and its state; volumes and binaries stay",
                &[],
            ),
        };
        match names {
            [] => f.write_str(text),
            names => write!(f, "{text}: {}", names.join(", ")),
        }
    }
}

/// Returns the steps. They are valid only if `findings` gets no error.
pub(super) fn steps(situation: &Situation, host: &str, findings: &mut Findings) -> Vec<Step> {
    if let Err(text) = check_server(situation) {
        findings.error(host, text);
        return Vec::new();
    }
    let mut steps = Vec::new();
    if let Some(node) = situation.node() {
        let (view, images) = (&situation.view, &situation.images);
        for refusal in last_copy::refusals(&situation.account, &node.id) {
            findings.error(host, refusal);
        }
        let volumes = volumes(situation, node, host, findings);
        steps.extend((!volumes.is_empty()).then_some(Step::MoveVolumes(volumes)));
        if is_ready(node) {
            steps.extend(drain(situation, node, host, findings));
        }
        let last = last_images(view, images, &node.id);
        let can_save = is_ready(node) && keepers(view).any(|other| other.id != node.id);
        if !last.is_empty() && !can_save {
            let text = format!(
                "no other node can get the images or uploaded files {}; start a node that has them and one that can \
                 store them, push them again, or remove them with `swarmctl image rm`",
                last.join(", ")
            );
            findings.error(host, text);
        }
        steps.extend((!last.is_empty()).then_some(Step::SaveImages(last)));
        if view.member(&node.id).is_some() || node.spec().desired_role() == NodeRole::Manager {
            check_quorum(situation, host, findings);
            steps.push(Step::Demote);
        }
        if situation.server.is_none() {
            let text = "make sure that it is off, or its tasks keep running; if it returns, repeat this command to \
                clean it up";
            findings.warn(host, text);
            steps.push(Step::ReplaceTokens);
        }
        steps.push(Step::RemoveNode);
        let held = images
            .iter()
            .filter(|image| image.node_ids.contains(&node.id));
        let held = Vec::from_iter(held.map(image_name));
        steps.extend((!held.is_empty()).then_some(Step::RestoreImages(held)));
    }
    // A server that was installed anew has no unit.
    let has_unit = situation
        .server
        .as_ref()
        .is_some_and(|facts| !facts.program.is_empty());
    steps.extend((has_unit && situation.node_id.is_some()).then_some(Step::Leave));
    steps
}

/// Checks that the server and the cluster agree about the node, and that this command can handle both.
fn check_server(situation: &Situation) -> Result<(), String> {
    let (server, node) = (situation.server.as_ref(), situation.node());
    let member = server.and_then(|facts| facts.member.as_ref());
    let has_engine = server.is_some_and(|facts| facts.has_engine_in_swarm)
        || node.is_some_and(|node| label(node, machine::ENGINE).is_some());
    let older = situation.older_managers().join(", ");
    let text = match node.map(|node| node.status().state()) {
        _ if member.is_some_and(|member| member.cluster_id != situation.view.cluster.id) => {
            "it is a member of another cluster; choose that one with --context"
        }
        None if situation.node_id.is_some() && situation.view.is_of_original(situation.id()) => {
            "it belongs to the cluster from whose backup this one was restored; choose that one with --context. \
             If that cluster is gone, run `swarmd leave --force` there"
        }
        _ if has_engine => {
            "its Docker engine is a member of a swarm; use `swarmctl node drain`, leave there, and use `swarmctl node rm`"
        }
        _ if member.is_some() && server.is_some_and(|facts| facts.program.is_empty()) => {
            "it has no unit swarmd.service; use `swarmctl node drain`, `swarmd leave` there, and `swarmctl node rm`"
        }
        None if server.is_none() && situation.node_id.is_none() => {
            "the SSH login has failed, and the cluster has no such node; `swarmctl node ls` shows the names"
        }
        Some(State::Ready) if server.is_none() => {
            "its node is up, so an SSH login is needed; name it as USER@HOST:PORT, or turn the server off"
        }
        Some(State::Ready) if member.is_none() => {
            "it is not a member, but its node is up; name the server of that node"
        }
        Some(State::Unknown | State::Disconnected) => {
            "the leader does not know yet whether its node is up; repeat this in a minute"
        }
        Some(_) if !older.is_empty() => {
            return Err(format!(
                "{older} cannot track volumes; run `swarmctl cluster upgrade` first"
            ));
        }
        _ => return Ok(()),
    };
    Err(text.to_owned())
}

/// Returns the names of the volumes that must move. Reports those that cannot, and those that stay.
fn volumes(situation: &Situation, node: &Node, host: &str, findings: &mut Findings) -> Vec<String> {
    let Situation { view, account, .. } = situation;
    let copies = &account.volumes;
    let moving = last_volumes(view, copies, &node.id);
    let is_active = |other: &&Node| other.spec().availability() == Availability::Active;
    let can_receive =
        |other: &&Node| other.id != node.id && is_ready(other) && VOLUMES.is_on(other);
    let receivers = Vec::from_iter(view.nodes.iter().filter(is_active).filter(can_receive));
    for name in &moving {
        let has_other_data = |other: &&Node| {
            let mut own = copies.iter().filter(|copy| copy.node_id == other.id);
            own.any(|copy| copy.name == *name && (is_current(copy) || has_diverged(copy, account)))
        };
        let obstacle = if !is_ready(node) {
            format!(
                "its node is down; start it, {}",
                rescues(account, name, &node.id)
            )
        } else if !VOLUMES.is_on(node) {
            "its swarmd is too old to send it; run `swarmctl cluster upgrade` first".to_owned()
        } else if receivers.is_empty() {
            "no other node is ready and active; add or activate one".to_owned()
        } else if receivers.iter().all(has_other_data) {
            format!(
                "each other node has a copy with other data, which may be newer; add a node, or save one copy with \
                 `swarmctl volume export {name} FILE --node NODE` and delete it with `swarmctl volume rm {name} --node NODE`"
            )
        } else {
            continue;
        };
        findings.error(
            host,
            format!("it has the last copy of the volume {name}, and {obstacle}"),
        );
    }
    let staying = copies.iter().filter(|copy| {
        let is_left_behind =
            |stored: &StoredVolume| !(stored.external || stored.outdated || stored.empty);
        copy.node_id == node.id
            && !moving.contains(&copy.name)
            && (is_current(copy)
                || copy.record.is_none() && copy.stored.as_ref().is_some_and(is_left_behind))
    });
    let staying = Vec::from_iter(staying.map(|copy| &*copy.name)).join(", ");
    if !staying.is_empty() {
        let text = format!(
            "these volumes stay on its disk, because other nodes have their own or the cluster does not track them: {staying}"
        );
        findings.warn(host, text);
    }
    for copy in copies.iter().filter(|copy| copy.node_id == node.id) {
        if !has_diverged(copy, account) {
            continue;
        }
        let (name, id) = (&copy.name, &node.id);
        let risk = format!("its stale copy of {name} can have data that no other node has");
        let export = format!("`swarmctl volume export {name} FILE --node {id}`");
        if is_ready(node) {
            let text = format!(
                "{risk}; save it with {export}, and delete it with `swarmctl volume rm {name} --node {id}`"
            );
            findings.error(host, text);
        } else {
            // The node is down, so the user can neither export nor delete the copy.
            findings.warn(host, format!("{risk}, and stays on its disk"));
        }
    }
    moving
}

/// Returns the ways to continue without the copy on a node that is down.
fn rescues(account: &Account, name: &str, node_id: &str) -> String {
    let mut ways = Vec::new();
    if account.best_standby(name).is_some() {
        ways.push(format!(
            "continue on its standby with `swarmctl volume failover {name}`"
        ));
    }
    ways.push(match is_directory(name) {
        true => format!(
            "restore its files on another node and run `swarmctl volume use {name} --node NODE`"
        ),
        false => {
            format!("restore the volume with `swarmctl volume import {name} FILE --node NODE`")
        }
    });
    ways.push(
        match account
            .copy(name, node_id)
            .is_some_and(|copy| copy.users.is_empty())
        {
            true => {
                format!("or give it up with `swarmctl volume rm --force {name} --node {node_id}`")
            }
            false => format!("or give it up with `swarmctl volume use {name} --empty --node NODE`"),
        },
    );
    ways.join(", ")
}

/// Whether a stale copy may have data that no other copy has.
fn has_diverged(copy: &LocalVolume, account: &Account) -> bool {
    matches!(
        account.losses(account::Step::DeleteCopy(copy))[..],
        [Loss::Stale(..)]
    )
}

/// Returns the names of the volumes whose data the cluster would lose with a node.
pub(super) fn last_volumes(view: &View, copies: &[LocalVolume], node_id: &str) -> Vec<String> {
    let has_sibling = |copy: &LocalVolume| {
        let mut others = copies
            .iter()
            .filter(|other| other.name == copy.name && is_current(other));
        others.any(|other| other.node_id != node_id && view.node(&other.node_id).is_some())
    };
    let own = copies
        .iter()
        .filter(|copy| copy.node_id == node_id && is_current(copy));
    let last = own.filter(|copy| copy.main || !has_sibling(copy));
    last.map(|copy| copy.name.clone()).collect()
}

fn is_current(copy: &LocalVolume) -> bool {
    copy.record.as_ref().is_some_and(|record| !record.outdated)
}

fn drain(situation: &Situation, node: &Node, host: &str, findings: &mut Findings) -> Option<Step> {
    if let Err(problem) = members::check(&situation.groups, &node.id, &situation.waiver) {
        findings.error(host, problem);
    }
    for task in &situation.homeless {
        let text = format!(
            "no other node would run its task {}: {}; change, scale or remove that service first",
            task.name, task.reason
        );
        findings.error(host, text);
    }
    let tasks = situation.tasks.iter();
    let names = tasks.map(|task| slot_name(&task.service_annotations().name, task.slot, ""));
    let mut names = Vec::from_iter(names);
    names.sort();
    let is_done = names.is_empty() && node.spec().availability() == Availability::Drain;
    (!is_done).then_some(Step::Drain(names))
}

/// Returns the names of the images that a node stores, and no other one that is ready.
pub(super) fn last_images(view: &View, images: &[ClusterImage], node_id: &str) -> Vec<String> {
    let is_last = |image: &&ClusterImage| {
        image.node_ids.iter().any(|id| id == node_id)
            && !keepers(view).any(|other| other.id != node_id && image.node_ids.contains(&other.id))
    };
    images.iter().filter(is_last).map(image_name).collect()
}

/// Returns the nodes that can store images now.
pub(super) fn keepers(view: &View) -> impl Iterator<Item = &Node> {
    let nodes = view.nodes.iter();
    nodes.filter(|node| is_ready(node) && Ability::ClusterImages.is_on(node))
}

pub(super) fn image_name(image: &ClusterImage) -> String {
    let name = image.names.first().map(String::as_str);
    name.unwrap_or_else(|| cluster_image::id(image)).to_owned()
}

/// Checks that the other managers have a quorum of their own, and that this command can reach one of them.
fn check_quorum(situation: &Situation, host: &str, findings: &mut Findings) {
    let view = &situation.view;
    let others = view.members.iter();
    let others =
        Vec::from_iter(others.filter(|other| other.node_id != situation.id() && !other.learner));
    let absent = others.iter().filter(|other| !votes(other));
    let absent = Vec::from_iter(absent.map(|other| view.name(&other.node_id)));
    if others.is_empty() {
        let text =
            "it is the last manager; first promote another node with `swarmctl node promote`";
        findings.error(host, text);
    } else if others.len() - absent.len() <= others.len() / 2 {
        let absent = absent.join(" and ");
        findings.error(
            host,
            format!("the cluster would lose its quorum; first start or remove {absent}"),
        );
    } else if situation.is_only_entrance {
        let text = "this command knows no other manager; choose one with --host, or add one to the context \
                    with `swarmctl cluster setup`";
        findings.error(host, text);
    } else if others.len() < 3 {
        let text = "without it, the cluster does not survive the loss of a manager; \
                    `swarmctl cluster setup` and `swarmctl node promote` add managers";
        findings.warn(host, text);
    }
}

fn is_ready(node: &Node) -> bool {
    node.status().state() == State::Ready
}

#[cfg(test)]
mod tests;
