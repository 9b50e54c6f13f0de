//! Nodes that restart with other settings, and nodes that leave the cluster.

use std::{fs, path::Path};

use skep_node::{Join, NodeExit};
use skep_proto::skep::{LeaveRequest, local_client::LocalClient};
use skep_security::ReservedPort;
use tonic::Status;

use super::{Cluster, Host, control, end_threads, eventually};

impl Cluster {
    /// Restarts a node with the address of another manager and a valid token, as in a unit file.
    pub async fn restart_joining(&mut self, name: &str, through: &str) -> Result<(), String> {
        let token = self.object().await.root_ca().join_tokens().manager.clone();
        self.restart_with(name, through, token).await
    }

    /// Restarts a node with the address of another manager and a token.
    pub async fn restart_with(
        &mut self,
        name: &str,
        through: &str,
        token: String,
    ) -> Result<(), String> {
        let addr = self.host(through).listen.to_string();
        let token = Some(token);
        self.try_launch(name, Some(Join { addr, token }), false, None)
            .await
    }

    /// Asks a node to leave the cluster, and runs it until its state is deleted. Returns the error if it refuses.
    pub async fn leave(&mut self, name: &str, force: bool) -> Result<(), Status> {
        let socket = self.state_dir(name).join("local.sock");
        let channel = control::channel(&socket, false).await.unwrap();
        let mut client = LocalClient::new(channel);
        let (runtime, mut node) = self.host(name).running.take().unwrap();
        let leaving = tokio::spawn(async move { client.leave(LeaveRequest { force }).await });
        let mut leaving = std::pin::pin!(leaving);
        let end = tokio::select! {
            end = Box::pin(node.run()) => end,
            answer = &mut leaving => {
                self.host(name).running = Some((runtime, node));
                return answer.unwrap().map(drop);
            }
        };
        assert_eq!(end, NodeExit::Left, "{name}");
        runtime
            .spawn(Box::pin(node.leave()))
            .await
            .unwrap()
            .unwrap();
        leaving.await.unwrap()?;
        end_threads(runtime).await;
        self.host(name).released().await;
        Ok(())
    }

    /// Restarts a stopped node with another address. `contact` is the current address of a manager.
    pub async fn restart_elsewhere(&mut self, name: &str, contact: Option<String>) {
        let listen = ReservedPort::on_loopback().unwrap();
        self.links.listens(name, &listen.to_string());
        self.host(name).listen = listen;
        let join = contact.map(|addr| Join { addr, token: None });
        self.launch(name, join, false, None).await;
    }

    /// Starts a node with a copy of a worker's state directory, as on a cloned machine.
    pub async fn duplicate(&mut self, name: &str, copy: &str) {
        let state_dir = self.dir.path().join(copy);
        copy_dir(&self.state_dir(name), &state_dir);
        self.nodes.push(Host {
            name: copy.to_owned(),
            state_dir,
            listen: ReservedPort::on_loopback().unwrap(),
            manager: false,
            running: None,
        });
        self.launch(copy, None, false, None).await;
    }

    /// Restarts a stopped manager with `--force-new-cluster`.
    pub async fn force(&mut self, name: &str) {
        self.launch(name, None, true, None).await;
    }

    /// Starts a node that must fail to start. Returns its error.
    pub async fn refuses_to_start(&mut self, name: &str) -> String {
        let started = self.try_launch(name, None, false, None).await;
        started.expect_err("the node should fail to start")
    }

    /// Returns the address on which a node listens.
    pub fn addr(&self, name: &str) -> String {
        let host = self.nodes.iter().find(|host| host.name == name);
        host.unwrap().listen.to_string()
    }

    /// Waits until every running manager knows the addresses of exactly the running managers.
    pub async fn managers_are_known(&self) {
        let running = || {
            let managers = self.nodes.iter().filter(|host| host.manager);
            managers.filter(|host| host.running.is_some())
        };
        let mut expected: Vec<_> = running().map(|host| host.listen.to_string()).collect();
        expected.sort();
        eventually("all managers known at their addresses", async || {
            for host in running() {
                let manager = self.node(&host.name).manager()?;
                let members = manager.status().borrow().members.clone();
                let mut known: Vec<_> = members.into_iter().map(|member| member.addr).collect();
                known.sort();
                if known != expected {
                    return None;
                }
            }
            Some(())
        })
        .await;
    }
}

/// Copies the files of a directory, without sockets and pipes.
fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let (kind, to) = (entry.file_type().unwrap(), to.join(entry.file_name()));
        if kind.is_dir() {
            copy_dir(&entry.path(), &to);
        } else if kind.is_file() {
            fs::copy(entry.path(), to).unwrap();
        }
    }
}
