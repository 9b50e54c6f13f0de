//! An expensive answer that browsers share for some time.

use std::time::Duration;

use tokio::{sync::Mutex, time::Instant};

use crate::error::Error;

/// The maximum time for which an error is shared, unless it is a refusal.
const ERROR_LIFETIME: Duration = Duration::from_secs(2);

/// The latest answer with the time of its arrival. Nothing is read while no browser asks.
pub struct Recent<T>(Mutex<Option<(Instant, Result<T, Error>)>>);

impl<T> Default for Recent<T> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

impl<T: Clone> Recent<T> {
    /// Returns the latest answer, or awaits `read` if that is older than `max_age`. Only one `read` runs at a time.
    pub async fn get(
        &self,
        max_age: Duration,
        read: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let mut latest = self.0.lock().await;
        if let Some((at, answer)) = &*latest
            && at.elapsed() < max_age
            && (answer.as_ref().err().is_none_or(Error::is_refusal)
                || at.elapsed() < ERROR_LIFETIME)
        {
            return answer.clone();
        }
        let answer = read.await;
        *latest = Some((Instant::now(), answer.clone()));
        answer
    }
}

#[cfg(test)]
mod tests {
    use http::StatusCode;
    use tokio::time::{advance, sleep};

    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    async fn slowly(value: u32) -> Result<u32, Error> {
        sleep(Duration::from_secs(1)).await;
        Ok(value)
    }

    #[tokio::test(start_paused = true)]
    async fn browsers_share_an_answer_until_it_is_too_old() {
        let recent = Recent::default();
        let get = |value| recent.get(MINUTE, slowly(value));
        let (first, second) = tokio::join!(get(1), get(2));
        assert_eq!((first.unwrap(), second.unwrap()), (1, 1));
        advance(MINUTE / 2).await;
        assert_eq!(get(3).await.unwrap(), 1);
        advance(MINUTE / 2).await;
        assert_eq!(get(4).await.unwrap(), 4);
    }

    #[tokio::test(start_paused = true)]
    async fn an_error_is_shared_only_for_a_moment() {
        let recent = Recent::default();
        let failure = async { Err(Error::new(StatusCode::BAD_GATEWAY, "no leader")) };
        assert!(recent.get(MINUTE, failure).await.is_err());
        assert!(recent.get(MINUTE, slowly(1)).await.is_err());
        advance(ERROR_LIFETIME).await;
        assert_eq!(recent.get(MINUTE, slowly(2)).await.unwrap(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn a_refusal_is_shared_like_an_answer() {
        let recent = Recent::default();
        let refusal = async { Err(Error::new(StatusCode::FORBIDDEN, "read-only")) };
        assert!(recent.get(MINUTE, refusal).await.is_err());
        advance(MINUTE / 2).await;
        assert!(recent.get(MINUTE, slowly(1)).await.is_err());
    }
}
