//! Polls until a condition holds.

use std::time::Duration;

use tokio::time::{sleep, timeout};

/// The timeout for each wait. It is generous, because it only detects hangs.
pub const TIMEOUT: Duration = Duration::from_secs(90);

/// Calls `look` until it returns a value. Panics after the timeout, even if a call hangs.
pub async fn eventually<T>(what: &str, look: impl AsyncFn() -> Option<T>) -> T {
    let found = timeout(TIMEOUT, async {
        loop {
            if let Some(found) = look().await {
                return found;
            }
            sleep(Duration::from_millis(50)).await;
        }
    });
    found
        .await
        .unwrap_or_else(|_| panic!("timed out after {TIMEOUT:?} while waiting for: {what}"))
}
