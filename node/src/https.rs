//! The routes and certificates of the proxy. `skep-https` keeps them.

use skep_https::Local;

use crate::{Config, monitoring::Observer};

/// Runs for ever, and works while the node is a manager.
pub(crate) fn run(config: &Config, node: Observer) -> impl Future<Output = ()> + use<> {
    skep_https::run(config.listen_control_api.clone(), move || {
        node.manager.borrow().as_ref().map(|manager| Local {
            is_current: manager.unready().is_none(),
            is_leading: manager.is_leading(),
            snapshot: manager.snapshot(),
        })
    })
}
