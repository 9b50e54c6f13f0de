//! The changes of records that users ask for. Each plan must be committed as a whole. Errors are texts for users.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use skep_model::{
    features::VOLUMES,
    reason::Hold,
    resource::{self, Record},
    volume::{
        GENERATION,
        directory::is_directory,
        is_ancestor,
        role::{self, Cause},
        split,
        standby::BACKUPS,
    },
};
use skep_proto::{
    skep::{BackupRecord, StoredVolume, VolumeRecord},
    v1::{Node, NodeRole, Resource, Service},
};
use skep_store::{By, Snapshot, Task};

use super::{
    Group, Recorded, Users, check_writable, copies, copy_on, create, include, site::node_name,
    tasks_on,
};
use crate::{
    extensions::register, facts::is_down, networks::native::names, reconciler::Plan, time::Time,
};

/// A move that is possible now.
#[derive(Clone, Debug)]
pub struct Move {
    /// The volumes that move. A task needs all of its volumes on one node.
    pub names: Vec<String>,
    /// The ID of their node.
    pub from: String,
    /// The new node.
    pub to: Arc<Node>,
}

/// New content for one volume.
#[derive(Clone, Debug)]
pub struct Switch {
    /// The name of the volume.
    pub name: String,
    /// The ID of the node whose copy becomes outdated.
    pub from: Option<String>,
    /// The ID of the node that has the new content.
    pub to: String,
    /// The generation that this node has on its disk.
    pub stored: u64,
    /// The origin of the new content.
    pub cause: Cause,
}

impl Switch {
    /// Returns the IDs of the nodes whose tasks must stop.
    pub fn nodes(&self) -> impl Iterator<Item = &str> {
        self.from.as_deref().into_iter().chain([self.to.as_str()])
    }
}

/// Checks that each possible leader would follow a volume to another node.
///
/// # Errors
/// Names the other managers.
pub fn check_managers(snapshot: &Snapshot) -> Result<(), String> {
    let nodes = snapshot.all::<Node>().map(|node| &**node);
    match names(nodes.filter(|node| node.role() == NodeRole::Manager && !VOLUMES.is_on(node))) {
        None => Ok(()),
        Some(names) => Err(format!(
            "{names} cannot track volumes (a Docker engine or an older swarmd); upgrade or \
             demote all such managers first"
        )),
    }
}

/// Decides what moves, and where. The IDs `from` and `to` can be empty. `obstacle` says why a node cannot receive data.
///
/// # Errors
/// Fails if the tasks of the volumes could not run on the new node.
pub fn plan_move(
    snapshot: &Snapshot,
    name: &str,
    (from, to): (&str, &str),
    now: Time,
    obstacle: impl Fn(&Node) -> Option<&'static str>,
) -> Result<Move, String> {
    check_managers(snapshot)?;
    let users = Users::of(snapshot);
    let first = users.find(name, from)?;
    let from = first.node_id.clone();
    if first.outdated {
        return Err(format!(
            "the copy on {} is stale; move the current copy, which `swarmctl volume \
             inspect {name}` shows",
            node_name(snapshot, &from)
        ));
    }
    if from == to {
        return Err(format!("it is on {} already", node_name(snapshot, to)));
    }
    let source = snapshot.get::<Node>(&from);
    if source.is_some_and(|it| !VOLUMES.is_on(it) && obstacle(it).is_some()) {
        return Err(format!(
            "{} is a Docker engine or has an older swarmd, so its disk cannot be reached",
            node_name(snapshot, &from)
        ));
    }
    let group = Group::of(snapshot, &users, first);
    if let Some(path) = group.directory() {
        return Err(format!(
            "{path} is a host directory; stop its services, copy it to the new node, and run `swarmctl volume use \
             {path} --node NODE`"
        ));
    }
    check_moments(snapshot, &group)?;
    let former = group
        .former(snapshot, &users)
        .into_iter()
        .filter(|name| !is_directory(name));
    let names = Vec::from_iter(BTreeSet::from_iter(former.chain(group.names.clone())));
    names
        .iter()
        .try_for_each(|name| check_writable(snapshot, name))?;
    let has_own = |node: &Node| {
        let mut names = names.iter();
        let has_other = names.any(|name| has_other_data(snapshot, name, &from, &node.id));
        has_other.then_some("a copy with other data, which `swarmctl volume rm --node` removes,")
    };
    let to = group.choose(snapshot, to, now, has_own, obstacle)?;
    Ok(Move { names, from, to })
}

/// Checks that a move would not bring a group to one of its volumes that has got other data.
fn check_moments(snapshot: &Snapshot, group: &Group) -> Result<(), String> {
    for replaced in &group.apart {
        let records = copies(snapshot, &replaced.name);
        let mut own = group
            .names
            .iter()
            .filter_map(|name| copy_on(snapshot, name, &group.node_id));
        if let Some(kept) =
            own.find(|kept| split::has_left(replaced, kept, records.iter().map(|copy| &**copy)))
        {
            return Err(format!(
                "it belongs with {}, which has data from another moment; {}",
                replaced.name,
                reunion(snapshot, replaced, &kept)
            ));
        }
    }
    Ok(())
}

/// Returns the remedy for two primaries that belong on one node.
pub(crate) fn reunion(snapshot: &Snapshot, one: &Recorded, other: &Recorded) -> String {
    let records = [one, other]
        .into_iter()
        .flat_map(|copy| copies(snapshot, &copy.name));
    let records = Vec::from_iter(records.map(|copy| copy.record));
    split::remedy(one, other, &records, |id| {
        snapshot
            .get::<Node>(id)
            .map(|_| node_name(snapshot, id).to_owned())
    })
}

/// Whether a move between these nodes would replace a copy that is no ancestor of the moved one.
fn has_other_data(snapshot: &Snapshot, name: &str, from: &str, to: &str) -> bool {
    copy_on(snapshot, name, to).is_some_and(|old| {
        !copy_on(snapshot, name, from).is_some_and(|present| is_ancestor(&old, None, &present))
    })
}

/// Stops the tasks on copies, given by volume and node.
///
/// # Errors
/// Fails if a newer version has written one of the records.
pub fn hold<'a>(
    snapshot: &Snapshot,
    copies: impl Iterator<Item = (&'a str, &'a str)>,
    reason: &Hold,
) -> Result<Plan, String> {
    let mut plan = Plan::default();
    for copy in copies.filter_map(|(name, node_id)| copy_on(snapshot, name, node_id)) {
        copy.check_writable()?;
        copy.change(&mut plan, |record| record.hold = reason.stored());
    }
    Ok(plan)
}

/// Lets tasks use a volume again, or all volumes if the name is empty.
pub fn release(snapshot: &Snapshot, name: &str) -> Plan {
    let mut plan = Plan::default();
    for copy in copies(snapshot, name)
        .iter()
        .filter(|it| !it.hold.is_empty())
    {
        copy.change(&mut plan, |record| record.hold.clear());
    }
    plan
}

/// Checks that no other command has taken the primaries elsewhere since these switches were planned.
///
/// # Errors
/// Names the volume that would get a second primary.
pub fn check_sources(snapshot: &Snapshot, switches: &[Switch]) -> Result<(), String> {
    let has_moved = |switch: &&Switch| match &switch.from {
        Some(from) => copy_on(snapshot, &switch.name, from).is_some_and(|copy| copy.outdated),
        None => {
            matches!(Users::of(snapshot).main(&switch.name), Ok(Some(primary)) if primary.node_id != switch.to)
        }
    };
    switches.iter().find(has_moved).map_or(Ok(()), |switch| {
        Err(format!(
            "the volume {} has got another node meanwhile; try again",
            switch.name
        ))
    })
}

/// Gives volumes the content that their new nodes have staged, and releases them. The ID is empty for a stock engine,
/// which stages nothing and stores no generation.
///
/// # Errors
/// Fails if a task can use one of the copies, or a move would replace other data.
pub fn switch(snapshot: &Snapshot, switches: &[Switch], staging_id: &str) -> Result<Plan, String> {
    let mut plan = Plan::default();
    register::<VolumeRecord>(snapshot, &mut plan);
    for switch in switches {
        check_writable(snapshot, &switch.name)?;
        // A node stores no generation beside a host directory.
        let staging_id = if is_directory(&switch.name) {
            ""
        } else {
            staging_id
        };
        let all = copies(snapshot, &switch.name);
        let on = |id: &str| all.iter().find(|it| it.node_id == id);
        let (from, to) = (switch.from.as_deref().and_then(on), on(&switch.to));
        // A node that is down cannot confirm anything. Its task is stopped when it returns.
        let is_used = |id: &str| {
            !is_down(snapshot.get::<Node>(id).map(|it| &**it))
                && tasks_on(snapshot, &switch.name, id).next().is_some()
        };
        // On the node with the new content, such a task would write to files that are about to be deleted.
        if is_down(snapshot.get::<Node>(&switch.to).map(|node| &**node))
            && tasks_on(snapshot, &switch.name, &switch.to)
                .next()
                .is_some()
        {
            return Err(format!(
                "{} is down, and its task may still use the volume {}; try again when that node is back",
                node_name(snapshot, &switch.to),
                switch.name
            ));
        }
        let is_new = from.is_none()
            && to.is_none_or(|it| it.outdated)
            && all
                .iter()
                .any(|it| !it.services.is_empty() && super::site::owner(snapshot, it).is_some());
        if is_new || switch.nodes().any(is_used) || from.iter().chain(&to).any(|it| !it.is_closed())
        {
            return Err(format!(
                "a task has begun to use the volume {} meanwhile; try again",
                switch.name
            ));
        }
        if from.is_some() {
            check_managers(snapshot)?;
        }
        let moved = from.filter(|_| switch.cause == Cause::Move);
        // A task may have created a copy on the new node during the transfer.
        if moved.is_some_and(|from| has_other_data(snapshot, &from.name, &from.node_id, &switch.to))
        {
            let (name, node) = (&switch.name, node_name(snapshot, &switch.to));
            return Err(format!(
                "{node} has other data in a volume {name}; remove it with `swarmctl volume rm {name} --node {node}`"
            ));
        }
        let lineage = moved.map_or("", |from| match from.lineage.as_str() {
            "" => staging_id,
            lineage => lineage,
        });
        let generations = all.iter().map(|it| it.generation);
        let record = VolumeRecord {
            name: switch.name.clone(),
            node_id: switch.to.clone(),
            generation: match staging_id {
                "" => 0,
                _ => generations.fold(switch.stored, u64::max).saturating_add(1),
            },
            staging_id: staging_id.to_owned(),
            lineage: lineage.to_owned(),
            ..VolumeRecord::default()
        };
        supersede(&mut plan, from, to, record, switch.cause);
    }
    check_sources(snapshot, switches).map(|()| plan)
}

/// Writes `record` in place of `to`, with the services of both old copies. The copy `from` becomes outdated, and
/// gets the lineage of `record`.
fn supersede(
    plan: &mut Plan,
    from: Option<&Recorded>,
    to: Option<&Recorded>,
    mut record: VolumeRecord,
    cause: Cause,
) {
    for old in from.iter().chain(&to) {
        old.services
            .iter()
            .for_each(|it| include(&mut record.services, it));
        old.earlier_service_ids
            .iter()
            .for_each(|it| include(&mut record.earlier_service_ids, it));
    }
    let successor = record.clone();
    match to {
        Some(to) => _ = to.change(plan, |stored| *stored = record),
        None => create(plan, &record, from.and_then(|copy| copy.stored.stack())),
    }
    if let Some(from) = from {
        from.change(plan, |record| role::retire(record, cause, &successor));
    }
}

/// Records copies, with the IDs of their nodes, that are newer than the store.
pub(crate) fn follow(snapshot: &Snapshot, newer: &[(&String, &StoredVolume)]) -> Plan {
    let (mut plan, users, mut seen) = (Plan::default(), Users::of(snapshot), BTreeSet::new());
    if !newer.is_empty() {
        register::<VolumeRecord>(snapshot, &mut plan);
    }
    for &(node_id, volume) in newer {
        let main = users.main(&volume.name).ok().flatten();
        let from = main.filter(|it| it.node_id != *node_id && seen.insert(&volume.name));
        let record = VolumeRecord {
            name: volume.name.clone(),
            node_id: node_id.clone(),
            generation: volume.generation,
            ..VolumeRecord::default()
        };
        supersede(
            &mut plan,
            from.as_ref(),
            copy_on(snapshot, &volume.name, node_id).as_ref(),
            record,
            Cause::Replacement,
        );
    }
    plan
}

/// Keeps tasks from creating copies that their nodes have lost. A node creates only copies of generation 0.
pub(crate) fn fence(snapshot: &Snapshot, lost: &[Recorded], plan: &mut Plan) {
    let mut tasks = BTreeMap::new();
    for copy in lost
        .iter()
        .filter(|it| it.generation == 0 && !is_directory(&it.name))
    {
        copy.change(plan, |record| record.generation = 1);
        for task in tasks_on(snapshot, &copy.name, &copy.node_id) {
            let task = tasks.entry(&task.id).or_insert_with(|| Task::clone(task));
            let labels = &mut task.annotations_mut().labels;
            labels.insert(format!("{GENERATION}{}", copy.name), 1.to_string());
        }
    }
    tasks.into_values().for_each(|task| plan.update(task));
}

/// Records a volume that a node has on its disk, with this generation.
///
/// # Errors
/// Fails if tasks would get another copy.
pub fn adopt(
    snapshot: &Snapshot,
    name: &str,
    node_id: &str,
    generation: u64,
) -> Result<Plan, String> {
    let (mut plan, all) = (Plan::default(), copies(snapshot, name));
    if all.iter().any(|it| it.node_id == node_id && !it.outdated) {
        return Ok(plan);
    }
    if let Some(other) = all.iter().find(|it| !it.outdated || it.node_id == node_id) {
        let (there, here) = (
            node_name(snapshot, &other.node_id),
            node_name(snapshot, node_id),
        );
        return Err(format!(
            "the volume {name} exists already on {there}; move it, or replace it with `swarmctl volume use {name} --node {here}`, with --empty for a new one"
        ));
    }
    register::<VolumeRecord>(snapshot, &mut plan);
    let record = VolumeRecord {
        name: name.to_owned(),
        node_id: node_id.to_owned(),
        generation,
        ..VolumeRecord::default()
    };
    create(&mut plan, &record, None);
    Ok(plan)
}

/// Closes a copy for the time in which its node deletes it.
///
/// # Errors
/// Names the services that need it.
pub fn condemn(
    snapshot: &Snapshot,
    name: &str,
    node_id: &str,
    is_external: bool,
) -> Result<Plan, String> {
    let services = Users::of(snapshot).services(name, node_id, is_external);
    match services.join(", ").as_str() {
        "" => hold(snapshot, [(name, node_id)].into_iter(), &Hold::Removal),
        services => Err(format!(
            "the volume {name} is in use by {services}; remove those services first"
        )),
    }
}

/// Records that tasks have written to these copies on a node.
pub fn mark_written(snapshot: &Snapshot, names: &[String], node_id: &str) -> Plan {
    let mut plan = Plan::default();
    for copy in names
        .iter()
        .filter_map(|name| copy_on(snapshot, name, node_id))
    {
        copy.change(&mut plan, |record| record.unwritten = false);
    }
    plan
}

/// Removes the record of a copy. The time of the volume's backup goes with its last copy, so a new volume does not inherit it.
pub fn forget(snapshot: &Snapshot, name: &str, node_id: &str) -> Plan {
    let mut plan = Plan::default();
    if let Some(copy) = copy_on(snapshot, name, node_id) {
        plan.remove(copy.stored.resource());
    }
    if copies(snapshot, name)
        .iter()
        .all(|copy| copy.node_id == node_id)
        && let Some(backups) = without_backup(snapshot, name)
    {
        plan.update(backups);
    }
    plan
}

fn without_backup(snapshot: &Snapshot, volume: &str) -> Option<Resource> {
    let name = resource::name::<BackupRecord>(BACKUPS);
    let stored = Record::of(snapshot.find::<Resource>(By::name(&name)).next()?);
    let mut backups = BackupRecord::clone(&stored);
    backups.volumes.remove(volume)?;
    stored.with(&backups).ok()
}

/// Binds the earlier services of a volume, or of all if the name is empty. Returns their names, too.
///
/// # Errors
/// Fails if a newer version has written one of the records.
pub fn bind(snapshot: &Snapshot, name: &str) -> Result<(Plan, Vec<String>), String> {
    check_writable(snapshot, name)?;
    let (mut plan, mut services) = (Plan::default(), BTreeSet::new());
    for copy in copies(snapshot, name)
        .iter()
        .filter(|it| !it.earlier_service_ids.is_empty())
    {
        let found = copy
            .earlier_service_ids
            .iter()
            .filter_map(|id| snapshot.get::<Service>(id));
        services.extend(found.map(|it| it.spec().annotations().name.clone()));
        copy.change(&mut plan, |record| record.earlier_service_ids.clear());
    }
    Ok((plan, services.into_iter().collect()))
}
