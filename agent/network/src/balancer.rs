//! The load balancer of one overlay network, as the kernel has it.
//!
//! It has a lock of its own. So a task is withdrawn at once, while the driver creates devices or connects containers.

use std::{collections::BTreeSet, fs::File, io, net::Ipv4Addr, sync::Arc};

use parking_lot::Mutex;
use skep_proto::skep::OverlayEndpoint;

use crate::{
    bridge::Protocol,
    kernel::{
        namespace::inside,
        netfilter::{Family, forget_flows},
        nft,
    },
    peers::Responder,
    plan::{Difference, Frontend, Item, Layout, Plan, ipv4},
    rules,
};

/// `None` while the state of the kernel is unknown.
pub(crate) type SharedBalancer = Mutex<Option<Balancer>>;

pub(crate) struct Balancer {
    pub(crate) plan: Plan,
    pub(crate) pickers: BTreeSet<usize>,
    pub(crate) layout: Layout,
    pub(crate) has_ipv6: bool,
    pub(crate) namespace: Arc<File>,
    pub(crate) responder: Arc<Responder>,
}

/// Withdraws the tasks that no longer serve according to these endpoints, ahead of the table. Blocks.
pub(crate) fn withdraw(shared: &SharedBalancer, endpoints: &[OverlayEndpoint]) {
    let mut balancer = shared.lock();
    if let Some(Err(error)) = balancer.as_mut().map(|it| it.withdraw(endpoints)) {
        tracing::warn!(%error, "cannot withdraw a task; writing all rules of its network again");
        *balancer = None;
    }
}

impl Balancer {
    fn withdraw(&mut self, endpoints: &[OverlayEndpoint]) -> io::Result<()> {
        let difference = self.plan.withdraw(endpoints);
        if difference.removed.is_empty() {
            return Ok(());
        }
        let commands = rules::changes(&self.layout, &difference, &mut self.pickers);
        inside(&self.namespace, || {
            nft::apply(&commands)?;
            self.reset_flows(&difference, |task| {
                difference.removed.contains(&Item::Serving(task))
            });
            Ok(())
        })?;
        self.responder.update(&difference, false);
        Ok(())
    }

    /// Resets the UDP flows of changed frontends whose destination `is_stale`. The caller is in the namespace.
    pub(crate) fn reset_flows(&self, difference: &Difference, is_stale: impl Fn(Ipv4Addr) -> bool) {
        let slots = difference.removed.iter().chain(&difference.added);
        let frontends: BTreeSet<_> = slots
            .filter_map(|item| match item {
                Item::Slot(Frontend::Port(Protocol::Tcp, _), ..) => None,
                Item::Slot(frontend, slot, _) => {
                    (*slot == 0 || difference.removed.contains(item)).then_some(*frontend)
                }
                _ => None,
            })
            .collect();
        if frontends.is_empty() {
            return;
        }
        let families = [Family::Ip, Family::Ip6];
        forget_flows(&families[..=usize::from(self.has_ipv6)], |flow| {
            let frontend = if self.layout.ingress {
                Frontend::Port(Protocol::Udp, flow.destination.port())
            } else {
                Frontend::Address(ipv4(flow.destination.ip()))
            };
            frontends.contains(&frontend) && is_stale(ipv4(flow.server))
        });
    }
}
