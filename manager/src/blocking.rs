//! Long computations, which would hold up calls and the messages of Raft on the threads of the runtime.

use std::{future::pending, panic::resume_unwind};

/// Runs `work` on another thread. Its panic continues in the caller.
pub(crate) async fn compute<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result,
        Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
        // The runtime shuts down.
        Err(_) => pending().await,
    }
}
