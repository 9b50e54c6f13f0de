//! Checks for a deploy that a task could start on this node, without starting it.

use std::{
    io::ErrorKind,
    net::{IpAddr, Ipv4Addr, TcpListener, UdpSocket},
    path::{Path, PathBuf},
    sync::Arc,
};

use skep_model::{compose::port_addresses, preflight, template};
use skep_proto::v1::{PortConfig, Task, port_config::Protocol};
use skep_proto_internal::preflight::{CheckServiceResponse, CheckTaskCall};
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tracing::warn;

use crate::{
    disk,
    executor::{Controller, Executor, Failure, TaskContext, TaskRecord, oci},
    host_paths,
    task_store::is_safe,
};

/// The number of attempts after temporary failures, such as a registry that does not answer.
const ATTEMPTS: usize = 3;

fn directory(state_dir: &Path) -> PathBuf {
    state_dir.join("worker/preflight")
}

/// Deletes the files of the checks that a crash has interrupted.
pub(crate) fn clean(state_dir: &Path) {
    if let Err(error) = disk::remove_dir(&directory(state_dir)) {
        warn!(%error, "cannot remove the files of old preflight checks");
    }
}

pub(crate) async fn check(
    executor: Arc<dyn Executor>,
    state_dir: &Path,
    call: CheckTaskCall,
) -> Result<CheckServiceResponse, Status> {
    let mut response = check_ports(&call.ports);
    let Some(task) = call.task.filter(|task| !oci::is_process(task)) else {
        return Ok(response);
    };
    if !is_safe(&task.id) {
        return Err(Status::invalid_argument("the ID of the task is not valid"));
    }
    // The container must be removed even if the leader cancels the call.
    let (cancel, state_dir) = (CancellationToken::new(), state_dir.to_owned());
    let _cancelled = cancel.clone().drop_guard();
    let checked =
        tokio::spawn(async move { check_task(&*executor, &state_dir, task, cancel).await });
    let checked = checked
        .await
        .map_err(|error| Status::internal(error.to_string()))?;
    response.obstacle = checked
        .err()
        .map(|failure| failure.to_string())
        .unwrap_or_default();
    Ok(response)
}

async fn check_task(
    executor: &dyn Executor,
    state_dir: &Path,
    mut task: Task,
    cancel: CancellationToken,
) -> Result<(), Failure> {
    let covered = preflight::isolate(&mut task);
    let node = template::Node {
        id: task.node_id.clone(),
        hostname: "node".to_owned(),
        ..Default::default()
    };
    let task = template::expand_task(&Arc::new(task), &node)
        .map_err(|error| Failure::Fatal(error.to_string()))?;
    host_paths::check(&host_paths::of(&task)).await?;
    // After a crash, the next start removes the container of this unknown task.
    let dir = directory(state_dir).join(&task.id);
    let mut controller = executor.controller(TaskContext {
        task,
        dir: dir.clone(),
        record: TaskRecord::in_memory(),
        state_dir: state_dir.to_owned(),
        dependencies: Default::default(),
    })?;
    let checked = async {
        prepare(&mut *controller).await?;
        controller.check_start(covered).await
    };
    let result = cancel.run_until_cancelled(checked).await;
    let removed = controller
        .remove()
        .await
        .map_err(|failure| failure.to_string());
    if let Err(error) =
        removed.and_then(|()| disk::remove_dir(&dir).map_err(|error| error.to_string()))
    {
        warn!(error, "cannot remove the container of a preflight check");
    }
    result.unwrap_or(Ok(()))
}

async fn prepare(controller: &mut dyn Controller) -> Result<(), Failure> {
    for _ in 1..ATTEMPTS {
        match controller.prepare().await {
            Err(Failure::Temporary(_)) => {}
            result => return result,
        }
    }
    controller.prepare().await
}

fn check_ports(ports: &[PortConfig]) -> CheckServiceResponse {
    let mut response = CheckServiceResponse::default();
    for port in ports {
        let Ok(number) = u16::try_from(port.published_port) else {
            continue;
        };
        for address in port_addresses(port).unwrap_or(vec![Ipv4Addr::UNSPECIFIED.into()]) {
            match bind(port.protocol(), address, number) {
                Err(ErrorKind::AddrInUse) => {
                    let protocol = port.protocol().as_str_name().to_lowercase();
                    response.taken_ports.push(format!("{number}/{protocol}"));
                }
                Err(ErrorKind::AddrNotAvailable) => {
                    response.missing_addresses.push(address.to_string())
                }
                _ => {}
            }
        }
    }
    response
}

fn bind(protocol: Protocol, address: IpAddr, port: u16) -> Result<(), ErrorKind> {
    let bound = match protocol {
        Protocol::Tcp => TcpListener::bind((address, port)).map(drop),
        Protocol::Udp => UdpSocket::bind((address, port)).map(drop),
        Protocol::Sctp => Ok(()),
    };
    bound.map_err(|error| error.kind())
}

#[cfg(test)]
mod tests {
    use skep_model::compose::limit_port;

    use super::*;

    #[test]
    fn a_taken_port_and_a_foreign_address_are_found() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let number = listener.local_addr().unwrap().port();
        let taken = PortConfig {
            published_port: number.into(),
            ..Default::default()
        };
        let mut foreign = taken.clone();
        limit_port(&mut foreign, ["192.0.2.77".parse().unwrap()]);
        let found = check_ports(&[taken, foreign]);
        assert_eq!(found.taken_ports, [format!("{number}/tcp")]);
        assert_eq!(found.missing_addresses, ["192.0.2.77"]);
    }
}
