//! The data on a node that is drained: what stays, and moving it away.

use skep_client::{Client, lookup, quorum::Waiver, resources};
use skep_model::{features::VOLUMES, task::slot_name, volume::starts_empty};
use skep_proto::{
    skep::{LocalVolume, MoveLocalVolumeRequest, VolumeRecord},
    v1::{ListServicesRequest, Node},
};

use crate::{
    Error,
    commands::{
        Session, drain,
        volume::{local::Copies, moving::move_volume},
    },
    output::{Table, node_name},
};

/// Whether a copy is the data of a slot, or nobody's. Replicas and global services have another one on each node.
fn moves(copy: &LocalVolume) -> bool {
    copy.main
        && (copy.users.is_empty()
            || copy
                .record
                .as_ref()
                .is_some_and(|it| !it.services.is_empty()))
}

/// Moves the volumes while the node is still active, so that a task can start there again after a failure.
pub(super) async fn move_all(
    session: &mut Session<'_>,
    client: &Client,
    node: &Node,
    waiver: &Waiver,
) -> Result<(), Error> {
    let (copies, mut done) = (Copies::read(client, "", &node.id).await?, Vec::new());
    for copy in copies.all.iter().filter(|it| moves(it)) {
        if !done.contains(&copy.name) {
            let request = MoveLocalVolumeRequest {
                name: copy.name.clone(),
                from_node_id: node.id.clone(),
                to_node_id: String::new(),
            };
            let moved = move_volume(session, client, request, waiver, false).await?;
            session.print_line(&moved.text)?;
            done.extend(moved.names);
        }
    }
    Ok(())
}

/// Returns the volumes of tasks on a node, and whether each binds its task. That of an earlier version's service does not.
/// This asks no node, because one that does not answer is often drained.
pub(super) async fn binding(client: &Client, node: &Node) -> Vec<(String, bool)> {
    let records = resources::list::<VolumeRecord>(client)
        .await
        .unwrap_or_default();
    let mut volumes = Vec::new();
    for (_, record) in records.iter().filter(|(_, it)| it.node_id == node.id) {
        for name in &record.services {
            if let Ok(service) = lookup::service(client, name).await
                && !starts_empty(service.spec())
            {
                volumes.push((
                    record.name.clone(),
                    !record.earlier_service_ids.contains(&service.id),
                ));
                break;
            }
        }
    }
    volumes
}

/// Names the data that stays.
pub(super) async fn warn(
    session: &mut Session<'_>,
    client: &Client,
    node: &Node,
) -> Result<(), Error> {
    let moving = match VOLUMES.is_on(node) {
        true => format!(
            ". To move them: swarmctl node drain --move-volumes {}",
            node_name(node)
        ),
        false => String::new(),
    };
    let (volumes, node) = (binding(client, node).await, node_name(node));
    let names = |is_bound: bool| {
        let names = volumes
            .iter()
            .filter(|it| it.1 == is_bound)
            .map(|it| &*it.0);
        Some(Vec::from_iter(names).join(", ")).filter(|it| !it.is_empty())
    };
    let bound = names(true).map(|names| {
        format!(
            "these volumes stay on {node}, with the tasks that are bound to them: {names}{moving}"
        )
    });
    let unbound = names(false).map(|names| {
        format!(
            "these volumes stay on {node}, but their tasks are not bound to them and start empty on other nodes: {names}. \
             To bind such tasks: swarmctl volume bind"
        )
    });
    session.print_warnings(&Vec::from_iter(bound.into_iter().chain(unbound)))
}

/// Prints what a drain would do.
pub(super) async fn forecast(
    session: &mut Session<'_>,
    client: &Client,
    node: Node,
    will_move: bool,
) -> Result<(), Error> {
    let copies = Copies::read(client, "", &node.id).await?;
    let can_send = VOLUMES.is_on(&node);
    let forecast = drain::forecast(client, node).await?;
    if !session.is_for_people() {
        session.print_result(&forecast, "")?;
        return copies
            .all
            .iter()
            .try_for_each(|copy| session.print_result(copy, ""));
    }
    let services = client
        .control()
        .list_services(ListServicesRequest::default())
        .await?
        .into_inner()
        .services;
    let mut table = Table::new(["TASK", "ACTION", "NEW NODE", "WAITS BECAUSE"]);
    for (id, task) in forecast
        .tasks
        .iter()
        .filter_map(|it| Some((&it.service_id, it.task.as_ref()?)))
    {
        let service = services
            .iter()
            .find(|it| it.id == *id)
            .map_or(id, |it| &it.spec().annotations().name);
        table.row([
            slot_name(service, task.slot, copies.node(&task.node_before)),
            task.action().as_str_name().to_lowercase(),
            copies.node(&task.node_after).to_owned(),
            task.reason.clone(),
        ]);
    }
    session.print_table(&table)?;
    for copy in &copies.all {
        let users = copy.users.join(", ");
        let is_earlier = |record: &VolumeRecord| {
            let mut users = services
                .iter()
                .filter(|it| copy.users.contains(&it.spec().annotations().name));
            users.any(|it| record.earlier_service_ids.contains(&it.id))
        };
        let fate = match (moves(copy), will_move) {
            (true, _)
                if !(will_move && can_send) && copy.record.as_ref().is_some_and(is_earlier) =>
            {
                format!(
                    "stays, and {users} will start empty on another node. To prevent that, first run: swarmctl volume bind"
                )
            }
            (true, _) if !can_send => {
                "cannot move, because its node is a Docker engine or an older swarmd".to_owned()
            }
            (true, true) if users.is_empty() => "moves".to_owned(),
            (true, true) => format!("moves with {users}"),
            (true, false) if !users.is_empty() => {
                format!("has the data of {users}, and moves only with --move-volumes")
            }
            (false, _) if !users.is_empty() => {
                format!("stays; {users} will not see its data on other nodes")
            }
            _ => "stays".to_owned(),
        };
        writeln!(session.io.out, "volume {} {fate}", copies.describe(copy))?;
    }
    session.print_note(Some("Nothing was changed.".to_owned()))
}
