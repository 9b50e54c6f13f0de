//! Runs a command with the lock of a stack, and prints the events of the command.

use std::env;

use skep_client::Client;
use skep_stack::{Event, Lock};
use tokio::signal::unix::{SignalKind, signal};

use crate::{
    Error,
    commands::Session,
    output::{one_line, short_id},
};

/// Returns the name of the user and of this machine.
pub(crate) fn user() -> String {
    let name = ["SUDO_USER", "USER", "LOGNAME"]
        .iter()
        .find_map(|it| env::var(it).ok());
    let name = name.unwrap_or_else(|| rustix::process::getuid().as_raw().to_string());
    format!(
        "{name}@{}",
        rustix::system::uname().nodename().to_string_lossy()
    )
}

/// Runs `work` with the lock of a stack. A signal ends it, and releases the lock too.
pub(crate) async fn with_lock<T>(
    session: &mut Session<'_>,
    client: &Client,
    stack: &str,
    work: impl AsyncFnOnce(&mut Session<'_>, &Lock) -> Result<T, Error>,
) -> Result<T, Error> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let lock = Lock::new(client, stack, user());
    let locked = async {
        lock.take(&mut |event| print(session, stack, 0, event))
            .await?;
        lock.keep_during(Box::pin(work(session, &lock))).await
    };
    let result = tokio::select! {
        result = Box::pin(locked) => result,
        _ = interrupt.recv() => Err(Error::Interrupted),
        _ = terminate.recv() => Err(Error::Interrupted),
    };
    let is_outage = matches!(&result, Err(Error::Client(error)) if error.is_transient());
    if is_outage || matches!(result, Err(Error::Interrupted)) {
        session
            .print_line("Interrupted. The changes so far stay; repeat the command to continue.")?;
    }
    lock.release().await;
    result
}

/// Prints an event. `width` is that of the longest name of a service.
pub(crate) fn print(session: &mut Session<'_>, stack: &str, width: usize, event: Event) {
    // A deploy must not stop halfway because nobody reads its progress.
    let _ = match event {
        Event::Locked(user) => session.print_line(&format!(
            "{user} has locked {stack}; checking whether that command still runs"
        )),
        Event::Point(volume) => session.print_line(&format!(
            "Taking a recovery point of {volume} on its standby."
        )),
        Event::Note(text) => session.print_line(&text),
        Event::Warning(text) => session.print_warnings(&[text]),
        Event::Progress { service, text } => {
            session.print_line(&format!("{service:width$}  {}", one_line(&text)))
        }
        Event::Log {
            service,
            task_id,
            lines,
        } => {
            let heading = format!("The last lines of {service}, task {}:", short_id(&task_id));
            let lines = lines.iter().map(|line| format!("  {line}"));
            [heading]
                .into_iter()
                .chain(lines)
                .try_for_each(|line| session.print_line(&line))
        }
    };
}
