//! `swarmctl cluster unlock`.

use clap::Args;
use skep_proto::skep::UnlockRequest;

use crate::{Error, commands::Session, host::Readiness};

/// Unlocks this manager, so that it can start. Asks for the key on the terminal, or reads it from standard
/// input.
#[derive(Debug, Args)]
pub(crate) struct Unlock {}

impl Unlock {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let manager = session.manager.manager()?;
        let client = manager.connect_preferring(Readiness::Locked).await?;
        let key = session.io.read_secret("Unlock key: ")?;
        if key.is_empty() {
            return Err(Error::Usage(
                "there is no unlock key on standard input".to_owned(),
            ));
        }
        let request = UnlockRequest { unlock_key: key };
        client.node().unlock(request).await?;
        Ok(())
    }
}
