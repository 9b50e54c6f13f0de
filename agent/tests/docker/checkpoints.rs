//! Checkpoints of containers. The engine must run with `--experimental`, and find CRIU in its `PATH`.

use std::time::Duration;

use skep_agent::{
    checkpoint::{CheckpointError, Checkpoints, Description, Held, Options},
    executor::{Adopted, Controller, Executor as _},
};
use skep_proto::v1::{self, TaskState};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::Code;

use crate::support::{Bench, TIMEOUT, bench};

/// A container that counts in the memory of a shell, and prints each number.
struct Counter {
    bench: Bench,
    task: v1::Task,
    controller: Box<dyn Controller>,
    files: Checkpoints,
}

impl Counter {
    async fn start() -> Option<Self> {
        let bench = bench().await?;
        let mut description = v1::NodeDescription::default();
        bench.executor.describe(&mut description);
        if let Err(why) = skep_model::executor::checkpoints(&description) {
            skep_skip::skip_without_criu(why);
            return None;
        }
        let mut task =
            bench.shell("trap exit TERM; while true; do echo $((i+=1)); sleep 0.05; done");
        // With a network namespace of its own, CRIU depends on the firewall of the host.
        let mut host = v1::Network::default();
        host.spec_mut().annotations_mut().name = "host".to_owned();
        host.driver_state.get_or_insert_default().name = "host".to_owned();
        task.networks = vec![v1::NetworkAttachment {
            network: Some(host),
            ..Default::default()
        }];
        Some(Self {
            controller: bench.started(&task).await,
            files: Checkpoints::new(bench.dir.path(), bench.dir.path()),
            bench,
            task,
        })
    }

    async fn checkpoint(&mut self, options: Options) -> Result<Description, CheckpointError> {
        let draft = self
            .files
            .create("", &self.task, options, CancellationToken::new())?;
        let hold = (!draft.description.options.leave_running).then(|| Held {
            checkpoint: draft.description.name.clone(),
            command: None,
        });
        self.controller.checkpoint(draft, hold).await
    }

    async fn restore(&mut self, name: &str) {
        let saved = self.files.open(name).unwrap();
        self.controller.restore(saved).await.unwrap();
    }

    async fn numbers(&self) -> Vec<usize> {
        let lines = self.bench.logs(&self.task, Default::default()).await;
        lines
            .iter()
            .map(|(_, line)| line.trim().parse().unwrap())
            .collect()
    }

    /// Waits until the container has printed five more numbers. Returns all of them.
    async fn counts(&self) -> Vec<usize> {
        let wanted = self.numbers().await.len() + 5;
        let counted = async {
            while self.numbers().await.len() < wanted {
                sleep(Duration::from_millis(50)).await;
            }
        };
        timeout(TIMEOUT, counted).await.unwrap();
        self.numbers().await
    }

    /// Returns the number of checkpoints that the engine stores.
    async fn stored(&self) -> usize {
        let id = self.controller.container().unwrap().container_id;
        self.bench
            .docker
            .list_checkpoints(&id, None)
            .await
            .unwrap()
            .len()
    }
}

#[tokio::test]
async fn a_held_counter_continues_after_a_restart_of_the_daemon() {
    let Some(mut counter) = Counter::start().await else {
        return;
    };
    counter.counts().await;
    counter.checkpoint(Options::default()).await.unwrap();
    counter.controller = counter.bench.controller(&counter.task);
    let adopted = counter.controller.adopt(TaskState::Running).await;
    assert_eq!(adopted, Ok(Adopted::Running));
    let exit = timeout(Duration::from_secs(1), counter.controller.wait()).await;
    assert!(exit.is_err(), "a held task has not ended: {exit:?}");

    counter.restore("").await;
    assert_eq!(counter.files.held().unwrap(), None);
    let numbers = counter.counts().await;
    assert_eq!(numbers, Vec::from_iter(1..=numbers.len()));
    assert_eq!(counter.stored().await, 1);
    counter.controller.shutdown().await.unwrap();
    assert_eq!(counter.stored().await, 0);
    counter.controller.remove().await.unwrap();
}

#[tokio::test]
async fn a_running_counter_returns_to_its_checkpoint() {
    let Some(mut counter) = Counter::start().await else {
        return;
    };
    let before = counter.counts().await.len();
    let options = Options {
        leave_running: true,
        ..Options::default()
    };
    let unsupported = Options {
        shell_job: true,
        ..options
    };
    let refusal = counter.checkpoint(unsupported).await.unwrap_err();
    assert_eq!(refusal.code, Code::Unimplemented);
    let name = counter.checkpoint(options).await.unwrap().name;
    counter.counts().await;

    counter.restore(&name).await;
    let numbers = counter.counts().await;
    let jump = numbers.windows(2).find(|two| two[1] < two[0]);
    assert!(jump.is_some_and(|two| two[1] > before), "{numbers:?}");
    counter.controller.remove_checkpoint(name).await.unwrap();
    assert_eq!(counter.stored().await, 0);
    counter.controller.remove().await.unwrap();
}
