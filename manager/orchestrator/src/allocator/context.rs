//! The input that all allocations of a plan share.

use std::{cell::OnceCell, sync::Arc};

use skep_proto::v1::Network;
use skep_store::Snapshot;

use super::{
    holdings::is_allocated,
    obstacle::{Obstacle, Wait},
    queue::Queue,
    subnets::Routes,
};
use crate::{networks::is_ingress, reconciler::View, time::Time};

/// The state on which a plan is based.
#[derive(Debug)]
pub(super) struct Context<'a> {
    pub snapshot: &'a Snapshot,
    pub now: Time,
    pub routes: Routes,
    ingress: OnceCell<Option<&'a Arc<Network>>>,
}

impl<'a> Context<'a> {
    pub fn new(view: &View<'a>, routes: Routes) -> Self {
        Self {
            snapshot: view.snapshot,
            now: view.now,
            routes,
            ingress: OnceCell::new(),
        }
    }

    /// Returns the ingress network, if there is one.
    pub fn ingress(&self) -> Option<&'a Arc<Network>> {
        *self.ingress.get_or_init(|| {
            let mut networks = self.snapshot.all::<Network>();
            networks.find(|network| is_ingress(network))
        })
    }

    /// Returns an allocated network. `waiting` contains the networks that are not allocated yet.
    pub fn network(&self, id: &str, waiting: &Queue) -> Result<&'a Arc<Network>, Wait> {
        let network = self.snapshot.get::<Network>(id);
        let network = network.ok_or_else(|| Obstacle::NoNetwork(id.to_owned()))?;
        if is_allocated(network) {
            return Ok(network);
        }
        let obstacle = waiting.obstacle(id).cloned();
        Err(obstacle.map_or(Wait::Soon, Wait::Blocked))
    }
}
