//! The flags of `swarmctl deploy` and `swarmctl stack rollback`.

use std::{path::PathBuf, time::Duration};

use clap::Args;
use skep_stack::{consent::Harm, planner::DeployOptions};

use super::builds::BuildFlags;
use crate::{
    commands::members::QuorumFlag,
    spec::{RegistryFlags, values},
};

/// The choices that a deploy and a rollback have in common.
#[derive(Debug, Args)]
pub(super) struct Flags {
    /// Only show the plan
    #[arg(long)]
    pub dry_run: bool,
    /// Remove the services of the stack that the file does not have; their volumes stay
    #[arg(long)]
    pub prune: bool,
    /// Wait only for the services that others depend on
    #[arg(short, long)]
    pub detach: bool,
    /// Change the services without taking a recovery point on their standbys
    #[arg(long)]
    pub no_point: bool,
    /// Change the services without first pulling their images and checking their settings on the nodes
    #[arg(long)]
    pub no_preflight: bool,
    #[command(flatten)]
    pub quorum: QuorumFlag,
    /// Do not show progress
    #[arg(short, long)]
    pub quiet: bool,
    /// Fail if no further task of a service becomes ready in this time
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = values::duration)]
    pub timeout: Duration,
    #[command(flatten)]
    pub registry: RegistryFlags,
}

/// The choices of a deploy from files.
#[derive(Debug, Args)]
pub(super) struct FileFlags {
    /// Change nothing, and exit with 5 if a deploy would change something
    #[arg(long, conflicts_with = "dry_run")]
    pub check: bool,
    /// Replace the tasks of unchanged services too, and run all jobs except cron jobs again
    #[arg(long)]
    force: bool,
    /// Look up the image tags again, and update services whose tag has a new digest
    #[arg(long)]
    pull: bool,
    /// Give the services new anonymous volumes with the files of their images; the earlier volumes stay
    #[arg(long, conflicts_with = "adopt")]
    renew_anon_volumes: bool,
    /// Remove this new stack with its data after this time without a deploy, such as 7d
    #[arg(long, value_name = "TIME", conflicts_with = "adopt", value_parser = lifetime)]
    pub expires: Option<Duration>,
    /// Take over the data, variables and ports of the Docker Compose project with the stack's name
    #[arg(long, conflicts_with_all = ["detach", "services", "uploads"])]
    pub adopt: bool,
    /// Deploy a new stack although a server has a Docker Compose project with its name
    #[arg(long, conflicts_with = "adopt")]
    pub no_adopt: bool,
    /// Upload this mounted directory although it holds a database, or the service has changed the same files
    #[arg(long = "upload", value_name = "PATH")]
    pub uploads: Vec<PathBuf>,
    /// Deploy although services lose uploaded files that this machine lacks and that are not in Git
    #[arg(long)]
    allow_delete: bool,
    /// Deploy even if unset variables would clear values that the services have now
    #[arg(long)]
    allow_unset: bool,
    /// Adopt even if services get other settings or read-only files than their containers have
    #[arg(long, requires = "adopt")]
    allow_change: bool,
    /// Deploy even if a published port would bypass the password or allow-list of a route
    #[arg(long)]
    allow_bypass: bool,
    #[command(flatten)]
    pub building: BuildFlags,
    /// Change only these services of the file, and what they cannot start without
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

/// Reads the lifetime of a stack.
pub(super) fn lifetime(text: &str) -> Result<Duration, String> {
    const MAX: Duration = Duration::from_secs(10 * 366 * 24 * 3600);
    let time = humantime::parse_duration(text)
        .ok()
        .filter(|time| !time.is_zero() && *time <= MAX);
    time.ok_or_else(|| {
        "it is not a time such as 12h or 7d, above zero and up to ten years".to_owned()
    })
}

impl FileFlags {
    pub fn options(&self) -> DeployOptions {
        let allowed = [
            self.allow_delete.then_some(Harm::Deletion),
            self.allow_unset.then_some(Harm::Unset),
            self.allow_change.then_some(Harm::Change),
            self.allow_bypass.then_some(Harm::Bypass),
        ];
        DeployOptions {
            force: self.force,
            pull: self.pull,
            renew_volumes: self.renew_anon_volumes,
            builds: self.building.policy(),
            allowed: allowed.into_iter().flatten().collect(),
            services: self.services.clone(),
            adoption: None,
            no_adopt: self.no_adopt,
            expires: self.expires.is_some(),
        }
    }
}
