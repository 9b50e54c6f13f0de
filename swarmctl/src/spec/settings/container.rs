//! The settings of a container, except for lists and the health check.

use std::time::Duration;

use clap::{Args, value_parser};
use skep_proto::v1::ContainerSpec;

use super::capabilities;
use crate::{
    Error,
    spec::{PROCESS_IMAGE, values},
};

/// Settings of a container. `None` means that the user did not give the flag.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
pub struct ContainerFlags {
    /// Image to run [default: none, the command is a process of the host]
    #[arg(long, value_name = "IMAGE")]
    pub image: Option<String>,
    /// Entrypoint that replaces the one of the image. Quotes work as in a shell
    #[arg(long, value_name = "COMMAND", value_parser = values::words)]
    pub entrypoint: Option<values::Words>,
    /// Working directory of the command
    #[arg(short, long, value_name = "DIR")]
    pub workdir: Option<String>,
    /// User to run as: <name|uid>[:<group|gid>]
    #[arg(short, long, value_name = "USER")]
    pub user: Option<String>,
    /// Host name of the containers
    #[arg(long, value_name = "NAME")]
    pub hostname: Option<String>,
    /// Time that a task has to stop before it is killed [default: 10s]
    #[arg(long, value_name = "TIME", value_parser = values::duration)]
    pub stop_grace_period: Option<Duration>,
    /// Signal that asks a task to stop [default: SIGTERM]
    #[arg(long, value_name = "SIGNAL")]
    pub stop_signal: Option<String>,
    /// Give the command a terminal
    #[arg(short, long, value_name = "BOOL", num_args = 0..=1, require_equals = true,
        default_missing_value = "true")]
    pub tty: Option<bool>,
    /// Make the root file system read-only
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true,
        default_missing_value = "true")]
    pub read_only: Option<bool>,
    /// Run an init that forwards signals and reaps processes [default: the engine's setting]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true,
        default_missing_value = "true")]
    pub init: Option<bool>,
    /// Maximum number of processes of a task, 0 for no limit
    #[arg(long, value_name = "N", value_parser = value_parser!(i64).range(0..))]
    pub limit_pids: Option<i64>,
    /// Tendency of the kernel to kill a task when memory runs out
    #[arg(long, value_name = "-1000..1000", allow_negative_numbers = true,
        value_parser = value_parser!(i64).range(-1000..=1000))]
    pub oom_score_adj: Option<i64>,
    /// Add a kernel capability, or undo an earlier --cap-drop
    #[arg(long, value_name = "CAPABILITY", value_parser = capabilities::name)]
    pub cap_add: Vec<String>,
    /// Drop a kernel capability, or undo an earlier --cap-add
    #[arg(long, value_name = "CAPABILITY", value_parser = capabilities::name)]
    pub cap_drop: Vec<String>,
}

impl ContainerFlags {
    /// Whether the user gave none of these flags.
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(super) fn apply(&self, container: &mut ContainerSpec) -> Result<(), Error> {
        set(&mut container.image, self.image.as_ref());
        if let Some(words) = &self.entrypoint {
            if container.image == PROCESS_IMAGE {
                return Err(Error::Usage(
                    "--entrypoint is for images; a process is given after --".to_owned(),
                ));
            }
            container.command.clone_from(&words.0);
        }
        set(&mut container.dir, self.workdir.as_ref());
        set(&mut container.user, self.user.as_ref());
        set(&mut container.hostname, self.hostname.as_ref());
        set(&mut container.stop_signal, self.stop_signal.as_ref());
        if let Some(period) = self.stop_grace_period {
            container.stop_grace_period = Some(values::wire(period));
        }
        set(&mut container.tty, self.tty.as_ref());
        set(&mut container.read_only, self.read_only.as_ref());
        container.init = self.init.or(container.init);
        set(&mut container.pids_limit, self.limit_pids.as_ref());
        set(&mut container.oom_score_adj, self.oom_score_adj.as_ref());
        if !self.cap_add.is_empty() || !self.cap_drop.is_empty() {
            capabilities::change(container, &self.cap_add, &self.cap_drop);
        }
        Ok(())
    }
}

fn set<T: Clone>(place: &mut T, said: Option<&T>) {
    if let Some(said) = said {
        place.clone_from(said);
    }
}
