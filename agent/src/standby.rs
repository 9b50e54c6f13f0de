//! The two ends of a standby copy: the node of the original, and the node that keeps the copy. The leader drives both.
//!
//! # Rules
//! - The original is only read. While its tasks are frozen, nothing waits for the network.
//! - Neither end takes the last space of its disk.

mod ends;
mod keeper;
mod room;
mod round;
mod source;
mod store;

use std::{collections::BTreeMap, path::Path};

use skep_proto::skep::{StandbyAnswer, node_commands_client::NodeCommandsClient};
use tonic::{Status, transport::Channel};

pub(crate) use self::source::Rounds;
use self::{
    ends::{Ends, Places},
    keeper::Keeper,
    source::Source,
};
use crate::{leases::Leases, volumes::Volumes, worker};

/// The parts that answer the calls about standbys, for one session.
pub(crate) struct Standbys {
    pub source: Source,
    pub keeper: Keeper,
    leases: Leases,
}

/// The state of standbys that outlives a session.
#[derive(Clone)]
pub(crate) struct Lasting {
    pub volumes: Volumes,
    pub leases: Leases,
    pub rounds: Rounds,
}

impl Standbys {
    pub fn new(lasting: Lasting, worker: worker::Handle, state_dir: &Path, data: Channel) -> Self {
        let Lasting {
            volumes,
            leases,
            rounds,
        } = lasting;
        let (ends, places) = (Ends(NodeCommandsClient::new(data)), Places::new(state_dir));
        places.clean();
        Self {
            keeper: Keeper {
                volumes: volumes.clone(),
                ends: ends.clone(),
                places: places.clone(),
            },
            source: Source {
                volumes,
                worker,
                rounds,
                ends,
                places,
            },
            leases,
        }
    }

    /// Gives a lease to those of the tasks that have a process. Fails if none has.
    pub async fn fence(&self, task_ids: Vec<String>) -> Result<StandbyAnswer, Status> {
        let (mut tasks, mut refusal) = (BTreeMap::new(), None);
        for id in task_ids {
            match self.source.group(&id).await {
                Ok(group) => _ = tasks.insert(id, group),
                Err(status) => refusal = Some(status),
            }
        }
        refusal.filter(|_| tasks.is_empty()).map_or(Ok(()), Err)?;
        Ok(StandbyAnswer {
            task_ids: self.leases.begin(tasks).await?,
            ..StandbyAnswer::default()
        })
    }
}
