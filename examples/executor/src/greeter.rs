//! An executor whose tasks are small TCP servers inside this program.
//!
//! The agent asks the [`Executor`] for one [`Controller`] per task. Then it calls `prepare`, `start` and `wait` in this
//! order. It can drop the future of each of them at any time to call `shutdown`.

use std::net::Ipv4Addr;

use futures_util::future::{BoxFuture, FutureExt as _, ready};
use skep_agent::executor::{Adopted, Controller, Executor, Exit, Failure, TaskContext};
use skep_proto::{
    executor,
    v1::{
        ContainerStatus, NodeDescription, PluginDescription, PortConfig, PortStatus, TaskState,
        port_config::PublishMode, task_spec::Runtime,
    },
};
use tokio::{io::AsyncWriteExt as _, net::TcpListener};

/// Creates a [`Greeter`] for each task.
#[derive(Debug)]
pub struct GreeterExecutor;

impl Executor for GreeterExecutor {
    fn describe(&self, description: &mut NodeDescription) {
        // Managers assume that a node without this plugin is a Docker engine.
        if let Some(engine) = &mut description.engine {
            engine.plugins.push(PluginDescription {
                r#type: executor::PLUGIN.to_owned(),
                name: "greeter".to_owned(),
            });
        }
    }

    fn controller(&self, context: TaskContext) -> Result<Box<dyn Controller>, Failure> {
        let words = match &context.task.spec().runtime {
            Some(Runtime::Container(spec)) => [&spec.command[..], &spec.args].concat(),
            _ => Vec::new(),
        };
        Ok(Box::new(Greeter {
            greeting: words.join(" "),
            listener: None,
        }))
    }
}

/// A task. It listens on a free port and sends a greeting to each client.
struct Greeter {
    greeting: String,
    listener: Option<TcpListener>,
}

impl Controller for Greeter {
    /// An error here ends the task, and `swarmctl service ps` shows the text.
    fn prepare(&mut self) -> BoxFuture<'_, Result<(), Failure>> {
        let result = match self.greeting.as_str() {
            "" => Err(Failure::Fatal(
                "there is no greeting: add one as the command".to_owned(),
            )),
            _ => Ok(()),
        };
        ready(result).boxed()
    }

    fn start(&mut self) -> BoxFuture<'_, Result<(), Failure>> {
        async {
            // The agent tries again after a temporary failure.
            let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0)).await;
            let listener = listener.map_err(|error| Failure::Temporary(error.to_string()))?;
            self.listener = Some(listener);
            Ok(())
        }
        .boxed()
    }

    fn wait(&mut self) -> BoxFuture<'_, Result<Exit, Failure>> {
        async {
            let Some(listener) = &self.listener else {
                return Err(Failure::Fatal("the task was not started".to_owned()));
            };
            loop {
                let client = listener.accept().await;
                let (mut client, _) =
                    client.map_err(|error| Failure::Temporary(error.to_string()))?;
                // A client that has gone away does not matter to the task.
                let _ = client.write_all(self.greeting.as_bytes()).await;
            }
        }
        .boxed()
    }

    fn shutdown(&mut self) -> BoxFuture<'_, Result<(), Failure>> {
        self.listener = None;
        ready(Ok(())).boxed()
    }

    fn remove(&mut self) -> BoxFuture<'_, Result<(), Failure>> {
        self.shutdown()
    }

    /// Called after a restart of the agent. The tasks of this executor end with the program.
    fn adopt(&mut self, last: TaskState) -> BoxFuture<'_, Result<Adopted, Failure>> {
        ready(Ok(match last {
            TaskState::Starting | TaskState::Running => {
                Adopted::Gone("the program that ran the task has ended".to_owned())
            }
            _ => Adopted::Absent,
        }))
        .boxed()
    }

    /// There is no container to show.
    fn container(&self) -> Option<ContainerStatus> {
        None
    }

    fn ports(&self) -> Option<PortStatus> {
        let port = self.listener.as_ref()?.local_addr().ok()?.port().into();
        Some(PortStatus {
            ports: vec![PortConfig {
                target_port: port,
                published_port: port,
                publish_mode: PublishMode::Host.into(),
                ..Default::default()
            }],
        })
    }
}

#[cfg(test)]
mod tests {
    use std::{path::PathBuf, sync::Arc};

    use skep_agent::{Dependencies, executor::TaskRecord};
    use skep_tests::cluster::Cluster;
    use tokio::{io::AsyncReadExt as _, net::TcpStream};

    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_cluster_runs_tasks_that_greet() {
        let cluster = Cluster::with_executor(1, 1, Arc::new(GreeterExecutor)).await;
        let service = cluster.create("hello", 2, &["Hello", "from", "Skep"]).await;
        for task in cluster.running(&service.id, 2).await {
            let port = task.status().port_status.as_ref().unwrap().ports[0].published_port;
            let addr = (Ipv4Addr::LOCALHOST, u16::try_from(port).unwrap());
            let mut greeting = String::new();
            let mut server = TcpStream::connect(addr).await.unwrap();
            server.read_to_string(&mut greeting).await.unwrap();
            assert_eq!(greeting, "Hello from Skep");
        }
    }

    #[tokio::test]
    async fn a_task_without_a_greeting_cannot_run() {
        let context = TaskContext {
            task: Arc::default(),
            dir: PathBuf::new(),
            record: TaskRecord::in_memory(),
            state_dir: PathBuf::new(),
            dependencies: Dependencies::default(),
        };
        let mut task = GreeterExecutor.controller(context).unwrap();
        let Err(Failure::Fatal(why)) = task.prepare().await else {
            panic!("the task was accepted")
        };
        assert!(why.contains("there is no greeting"), "{why}");
    }
}
