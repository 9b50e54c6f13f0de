//! Joins a command in a task to the stream of its user.

use std::{convert::Infallible, future::pending, path::Path, pin::Pin};

use futures_util::StreamExt as _;
use skep_access::{Receiver, Stream};
use skep_model::exec::check;
use skep_proto::skep::{AccessResult, ExecRequest};
use tokio::{
    io::{AsyncWrite, AsyncWriteExt as _},
    task::spawn_blocking,
};
use tonic::Status;

use super::processes::OpenCommand;
use crate::executor::entrance::{Entrance, NOT_RUNNING, RunningCommand};

/// The exit code after SIGKILL.
const KILLED: i32 = 137;
/// The key that ends the input of a terminal: Ctrl-D.
const END_OF_INPUT: u8 = 4;

/// Runs a command up to its end, or ends it when its client is lost. `dir` is the directory of the task.
pub(super) async fn run(
    stream: &mut Stream,
    entrance: &Entrance,
    dir: &Path,
    mut request: ExecRequest,
) -> Result<AccessResult, Status> {
    check(&request).map_err(Status::invalid_argument)?;
    let open = OpenCommand::begin(dir)?;
    request.env.push(open.mark());
    let has_terminal = request.terminal.is_some();
    let program = request.command[0].clone();
    let mut command = match entrance.0.exec(request).await {
        Ok(command) => command,
        Err(why) => {
            open.forget();
            return not_started(&program, why);
        }
    };
    open.add(command.pid);
    let closed = stream.closed.clone();
    let ended = closed
        .run_until_cancelled(attach(stream, &mut command, has_terminal))
        .await;
    let mut result = ended.unwrap_or_else(|| Err(Status::cancelled("the client has disconnected")));
    if let Ok(result) = &mut result
        && result.exit_code == KILLED
        && entrance
            .0
            .process()
            .await
            .ok()
            .is_none_or(|it| it.is_ending())
    {
        result.error = super::ENDED.to_owned();
    }
    match result {
        // As in a shell, the processes that a command has left in the background go on.
        Ok(_) => open.forget(),
        // The input stays open meanwhile, so that the command does not take a part of it for the whole.
        Err(_) => _ = spawn_blocking(move || open.end()).await,
    }
    result
}

/// Returns the exit code that a shell has for such an error.
fn not_started(program: &str, error: String) -> Result<AccessResult, Status> {
    if error == NOT_RUNNING {
        return Err(Status::failed_precondition(error));
    }
    let is_missing = ["not found", "no such file"]
        .iter()
        .any(|it| error.to_lowercase().contains(it));
    Ok(AccessResult {
        code: 0,
        error: if error.contains(program) {
            error
        } else {
            format!("{program}: {error}")
        },
        exit_code: if is_missing { 127 } else { 126 },
    })
}

async fn attach(
    stream: &mut Stream,
    command: &mut RunningCommand,
    has_terminal: bool,
) -> Result<AccessResult, Status> {
    let Stream {
        sender,
        receiver,
        size,
        ..
    } = stream;
    let resizing = async {
        while size.changed().await.is_ok() {
            let size = *size.borrow_and_update();
            (command.resize)(size).await;
        }
        pending::<Infallible>().await
    };
    let output = async {
        // An empty frame tells the client that the command runs.
        sender.send(Default::default()).await?;
        while let Some((data, is_error)) = command.output.next().await {
            sender.data(data, is_error).await?;
        }
        command.exit.as_mut().await.map_err(Status::unavailable)
    };
    let exit_code = tokio::select! {
        code = output => code?,
        never = feed(receiver, &mut command.input, has_terminal) => match never {},
        never = resizing => match never {},
    };
    Ok(AccessResult {
        exit_code,
        ..Default::default()
    })
}

/// Writes the input of the user to a command, as long as that reads it.
async fn feed(
    from: &mut Receiver,
    input: &mut Pin<Box<dyn AsyncWrite + Send>>,
    has_terminal: bool,
) -> Infallible {
    while let Ok(content) = from.next().await
        && input.write_all(&content.data).await.is_ok()
        && input.flush().await.is_ok()
    {
        if content.is_end && has_terminal {
            let _ = input.write_all(&[END_OF_INPUT]).await;
        } else if content.is_end {
            let _ = input.shutdown().await;
            *input = Box::pin(tokio::io::sink());
        }
    }
    pending().await
}
