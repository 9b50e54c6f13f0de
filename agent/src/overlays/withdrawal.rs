//! Takes a task out of the load balancers before it gets its stop signal.

use std::{net::Ipv4Addr, sync::Arc};

use skep_network::Networks;
use skep_proto::v1;
use tokio::sync::OnceCell;

use crate::reporter::Reporter;

/// The withdrawal of one task. The default does nothing.
#[derive(Clone, Default)]
pub struct Withdrawal(Option<Arc<Inner>>);

struct Inner {
    networks: Networks,
    reporter: Arc<Reporter>,
    task_id: String,
    addresses: Vec<(String, Ipv4Addr)>,
    done: OnceCell<()>,
}

impl Withdrawal {
    pub(crate) fn new(
        networks: Option<&Networks>,
        reporter: &Arc<Reporter>,
        task: &v1::Task,
    ) -> Self {
        let joined = super::joined(task).unwrap_or_default();
        let networks = networks.filter(|_| !joined.is_empty() && !task.service_id.is_empty());
        Self(networks.map(|networks| {
            Arc::new(Inner {
                networks: networks.clone(),
                reporter: Arc::clone(reporter),
                task_id: task.id.clone(),
                addresses: joined.into_iter().map(|it| (it.id, it.address)).collect(),
                done: OnceCell::new(),
            })
        }))
    }

    /// Waits until no node sends new connections to the task, within a time limit. Can be cancelled and called again.
    pub async fn run(&self) {
        let Some(inner) = &self.0 else { return };
        let withdraw = || async {
            if inner.reporter.announce_stop(&inner.task_id) {
                inner
                    .networks
                    .withdrawn(&inner.task_id, &inner.addresses)
                    .await;
            }
        };
        // The future is large, and most tasks never get here.
        Box::pin(inner.done.get_or_init(withdraw)).await;
    }
}
