//! `swarmctl volume`: cluster volumes, which CSI plugins provide.

mod create;
mod inspect;
mod ls;
mod rm;
mod update;

use clap::{Subcommand, ValueEnum};
use skep_proto::v1::volume_spec::VolumeAvailability;

use super::Session;
use crate::Error;

/// The subcommands of `swarmctl volume`.
#[derive(Debug, Subcommand)]
pub(crate) enum VolumeCommand {
    /// Create a cluster volume with a CSI plugin
    Create(create::Create),
    /// Show cluster volumes
    Inspect(inspect::Inspect),
    /// List cluster volumes
    #[command(visible_alias = "list")]
    Ls(ls::Ls),
    /// Remove cluster volumes that no task uses
    #[command(visible_alias = "remove")]
    Rm(rm::Rm),
    /// Change a cluster volume
    Update(update::Update),
}

impl VolumeCommand {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        match self {
            Self::Create(command) => command.run(session).await,
            Self::Inspect(command) => command.run(session).await,
            Self::Ls(command) => command.run(session).await,
            Self::Rm(command) => command.run(session).await,
            Self::Update(command) => command.run(session).await,
        }
    }
}

/// Whether tasks may use a volume.
#[derive(Debug, Clone, Copy, ValueEnum)]
enum Availability {
    /// Tasks may use it
    Active,
    /// Tasks that use it keep it. New ones do not get it
    Pause,
    /// Tasks that use it are moved off it
    Drain,
}

impl From<Availability> for VolumeAvailability {
    fn from(availability: Availability) -> Self {
        match availability {
            Availability::Active => Self::Active,
            Availability::Pause => Self::Pause,
            Availability::Drain => Self::Drain,
        }
    }
}
