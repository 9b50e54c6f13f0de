//! The notifications of this node. `skep-notify` sends them.

use skep_notify::Local;

use crate::{Config, monitoring::Observer, state_dir::OUTAGES};

/// Runs for ever, and works while the node is a manager.
pub(crate) fn run(
    config: &Config,
    node: Observer,
    has_metrics: bool,
) -> impl Future<Output = ()> + use<> {
    let config = skep_notify::Config {
        control_socket: config.listen_control_api.clone(),
        outage_dir: config.state_dir.join(OUTAGES),
        cluster_id: node.tls.current().identity().cluster_id.clone(),
        hostname: config.hostname.clone(),
        metrics: has_metrics.then_some(node.findings),
    };
    skep_notify::run(config, move || {
        node.manager.borrow().as_ref().map(|manager| Local {
            snapshot: manager.snapshot(),
            is_leading: manager.is_leading(),
            has_leader: manager.has_leader(),
        })
    })
}
