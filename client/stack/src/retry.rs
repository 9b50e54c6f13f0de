//! Repeats calls while the managers elect a leader.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

use crate::Error;

/// The time for which a call is repeated while no manager answers.
pub(crate) const MAX_OUTAGE: Duration = Duration::from_secs(30);
/// The time for which a node is asked again. It needs a moment to connect after an election or a restart.
pub(crate) const RECONNECT_TIMEOUT: Duration = Duration::from_secs(8);
pub(crate) const PAUSE: Duration = Duration::from_millis(250);

/// Whether a call has been sent before. A lost answer can hide that it has succeeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attempt {
    /// It has not.
    First,
    /// It may have had its effect.
    Repeated,
}

/// Repeats a call that has failed because of an election or a manager's restart.
///
/// # Errors
/// Returns the last error.
pub async fn outlast<T, E: Into<Error>, F: Future<Output = Result<T, E>>>(
    call: impl FnMut(Attempt) -> F,
) -> Result<T, Error> {
    outlast_for(MAX_OUTAGE, call).await
}

/// Like [`outlast`]. The time counts from the first failure.
pub(crate) async fn outlast_for<T, E: Into<Error>, F: Future<Output = Result<T, E>>>(
    timeout: Duration,
    mut call: impl FnMut(Attempt) -> F,
) -> Result<T, Error> {
    let mut failed_at = None::<Instant>;
    loop {
        let attempt = failed_at.map_or(Attempt::First, |_| Attempt::Repeated);
        match Box::pin(call(attempt)).await.map_err(Into::into) {
            Err(Error::Client(error))
                if error.is_transient()
                    && failed_at.get_or_insert_with(Instant::now).elapsed() < timeout => {}
            result => return result,
        }
        sleep(PAUSE).await;
    }
}

/// Like [`outlast`], for a call that creates or removes an object. A repeated one that finds its work done succeeds.
///
/// # Errors
/// Returns the last error.
pub async fn write<T, F: Future<Output = Result<T, Status>>>(
    mut call: impl FnMut() -> F,
) -> Result<(), skep_client::Error> {
    let written = outlast(|attempt| {
        let call = call();
        async move {
            match call.await {
                Err(status)
                    if attempt == Attempt::Repeated
                        && matches!(status.code(), Code::AlreadyExists | Code::NotFound) =>
                {
                    Ok(())
                }
                result => result.map(drop),
            }
        }
    });
    written.await.map_err(|error| match error {
        Error::Client(error) => error,
        other => skep_client::Error::Answer(other.to_string()),
    })
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_write_outlasts_an_election_but_no_refusal() {
        use Code::{AlreadyExists, Ok, PermissionDenied, Unavailable};
        for (answers, succeeds) in [
            (&[Unavailable, Unavailable, Ok][..], true),
            (&[Unavailable, AlreadyExists], true),
            (&[AlreadyExists, Ok], false),
            (&[Unavailable, PermissionDenied, Ok], false),
            (&[Unavailable; 200], false),
        ] {
            let mut codes = answers.iter();
            let written = write(|| {
                let code = *codes.next().unwrap();
                ready((code == Ok).then_some(()).ok_or(Status::new(code, "")))
            });
            assert_eq!(written.await.is_ok(), succeeds, "{answers:?}");
        }
    }
}
