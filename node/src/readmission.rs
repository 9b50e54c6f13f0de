//! Gets another certificate with the configured join token, whenever that of the node is not valid.

use std::time::{Duration, SystemTime};

use skep_security::{Credentials, JoinToken, Tls, join};
use tokio::time::sleep;
use tracing::warn;

use crate::{Config, renewal::other_managers, state_dir};

/// The first and the longest pause between two attempts. After a long outage, the managers may return later than this node.
const FIRST_PAUSE: Duration = Duration::from_secs(4);
const MAX_PAUSE: Duration = Duration::from_secs(16);

/// Runs as long as the node does. Returns at once if the configuration has no token.
pub(crate) async fn run(config: Config, tls: Tls) {
    let Some(join) = &config.join else { return };
    let Some(Ok(token)) = join.token.as_deref().map(str::parse::<JoinToken>) else {
        return;
    };
    let (mut pause, mut logged) = (FIRST_PAUSE, String::new());
    loop {
        sleep(pause).await;
        let current = tls.current();
        if current.is_valid_at(SystemTime::now()) {
            pause = FIRST_PAUSE;
            continue;
        }
        pause = (2 * pause).min(MAX_PAUSE);
        if let Err(error) = attempt(&config, &join.addr, &token, &current).await {
            let reason = error.to_string();
            if reason != logged {
                warn!(
                    reason,
                    "cannot get another certificate with the join token; trying again"
                );
                logged = reason;
            }
        }
    }
}

/// Asks the manager at `addr`, or another one if that one fails. The renewal finds the answer as the spare certificate.
async fn attempt(
    config: &Config,
    addr: &str,
    token: &JoinToken,
    current: &Credentials,
) -> anyhow::Result<()> {
    let mut answer = join::readmit(config.dialer.clone(), addr, token, current).await;
    for other in other_managers(&config.state_dir, &current.identity().node_id) {
        if matches!(
            answer,
            Ok(_) | Err(skep_security::Error::NotReadmitted { .. })
        ) {
            break;
        }
        answer = join::readmit(config.dialer.clone(), &other, token, current).await;
    }
    let (credentials, dir) = (answer?, state_dir::certificates(&config.state_dir));
    Ok(tokio::task::spawn_blocking(move || credentials.save_as_spare(&dir)).await??)
}
