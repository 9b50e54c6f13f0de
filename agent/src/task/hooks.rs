//! Runs the commands of `post_start` and `pre_stop` in a task.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use futures_util::{
    FutureExt as _, StreamExt as _,
    future::{BoxFuture, Shared},
};
use skep_model::{
    labels::{Hooks, POST_START, PRE_STOP},
    service::container,
};
use skep_proto::{skep::ExecRequest, v1::Task};
use tokio::{
    io::AsyncWriteExt as _,
    task::spawn_blocking,
    time::{sleep, timeout},
};

use crate::{
    access::processes::OpenCommand,
    disk,
    executor::{Controller, Entrance, Failure},
};

/// The time in which all commands of `post_start` must end.
const START_TIMEOUT: Duration = Duration::from_secs(600);
/// The grace period of a task whose spec has none.
const DEFAULT_GRACE: Duration = Duration::from_secs(10);
/// The pause between two looks whether the container has started.
const LOOK: Duration = Duration::from_millis(20);

type Outcome = Shared<BoxFuture<'static, Result<(), String>>>;

/// The commands of one event. They run once, although a step of the task can be repeated.
struct Event {
    name: &'static str,
    hooks: Hooks,
    limit: Duration,
    outcome: Option<Outcome>,
}

impl Event {
    /// Returns the result of the commands. They continue if the future is dropped. `dir` is the directory of the task.
    fn run(&mut self, entrance: &Entrance, dir: &Path) -> Outcome {
        let (name, hooks, limit) = (self.name, self.hooks.0.clone(), self.limit);
        let (entrance, dir) = (entrance.clone(), dir.to_owned());
        let work = async move {
            let done = dir.join(format!("{name}.done"));
            if done.exists() {
                return Ok(());
            }
            for (number, hook) in (1..).zip(hooks) {
                let result = execute(&entrance, &dir, hook).await;
                result.map_err(|why| format!("command {number} of {name} {why}"))?;
            }
            // Without this file, a restarted daemon only repeats the commands.
            let _ = spawn_blocking(move || disk::write_volatile(&done, b"")).await;
            Ok(())
        };
        let begin = || {
            let ended = timeout(limit, tokio::spawn(work)).map(move |ended| match ended {
                Ok(result) => result.map_err(|error| error.to_string())?,
                Err(_) => Err(format!(
                    "{name} has not ended in {} seconds",
                    limit.as_secs()
                )),
            });
            ended.boxed().shared()
        };
        self.outcome.get_or_insert_with(begin).clone()
    }
}

/// Runs one command. Its output can have passwords, and is dropped.
async fn execute(entrance: &Entrance, dir: &Path, mut hook: ExecRequest) -> Result<(), String> {
    let open = OpenCommand::begin(dir).map_err(|error| format!("cannot be recorded: {error}"))?;
    hook.env.push(open.mark());
    let ended = async {
        let mut command = entrance.0.exec(hook).await?;
        open.add(command.pid);
        let _ = command.input.shutdown().await;
        while command.output.next().await.is_some() {}
        command.exit.await
    };
    let ended = ended.await;
    open.forget();
    match ended {
        Ok(0) => Ok(()),
        Ok(code) => Err(format!("has exited with {code}")),
        Err(why) => Err(format!("cannot run: {why:?}")),
    }
}

/// The hooks of a task.
pub(super) struct TaskHooks {
    post_start: Event,
    pre_stop: Event,
    dir: PathBuf,
}

impl TaskHooks {
    /// Returns `None` if the task has none. `dir` is its directory.
    pub fn of(task: &Task, dir: PathBuf) -> Option<Box<Self>> {
        let container = container(task.spec())?;
        let (post_start, pre_stop) = (
            POST_START.get(&container.labels),
            PRE_STOP.get(&container.labels),
        );
        (post_start.is_some() || pre_stop.is_some()).then_some(())?;
        let grace = container
            .stop_grace_period
            .and_then(|period| period.try_into().ok());
        let event = |name, hooks: Option<Hooks>, limit| Event {
            name,
            hooks: hooks.unwrap_or_default(),
            limit,
            outcome: None,
        };
        Some(Box::new(Self {
            post_start: event("post_start", post_start, START_TIMEOUT),
            pre_stop: event("pre_stop", pre_stop, grace.unwrap_or(DEFAULT_GRACE)),
            dir,
        }))
    }

    /// Starts a task, and runs `post_start` while it waits for its health check, which may depend on these commands.
    pub async fn start(
        &mut self,
        controller: &mut dyn Controller,
        entrance: &Entrance,
    ) -> Result<(), Failure> {
        let runs = async || entrance.0.process().await.is_ok();
        let mut start = controller.start();
        let early = async {
            while !runs().await {
                sleep(LOOK).await;
            }
            self.post_start.run(entrance, &self.dir).await
        };
        let result = tokio::select! {
            started = &mut start => match (started?, runs().await) {
                ((), true) => self.post_start.run(entrance, &self.dir).await,
                ((), false) => Ok(()),
            },
            result = early => match result {
                Ok(()) => return start.await,
                failed => failed,
            },
        };
        drop(start);
        match result {
            // The exit of the container itself tells more. A repeated start finds out how it has ended.
            Err(_) if !runs().await => controller.start().await,
            Err(why) => {
                controller.shutdown().await?;
                Err(Failure::Fatal(why))
            }
            Ok(()) => Ok(()),
        }
    }

    /// Runs `pre_stop`, if the task runs. A failure must not keep the task from stopping.
    pub async fn before_stop(&mut self, entrance: &Entrance, task_id: &str) {
        if entrance.0.process().await.is_ok()
            && let Err(why) = self.pre_stop.run(entrance, &self.dir).await
        {
            tracing::warn!(task_id, why, "a hook has failed; stopping the task");
        }
    }
}
