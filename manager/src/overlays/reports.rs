//! The recent reports of nodes about their networks. They are only in the memory of the leader.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use skep_orchestrator::Routes;
use skep_proto::skep::NetworkReport;
use tokio::time::Instant;

/// The age at which a report is forgotten. Nodes repeat theirs three times as often.
const MAX_AGE: Duration = Duration::from_secs(60);

/// The size of the largest request in bytes. It has room for all ports of a host.
pub(crate) const MAX_REPORT_BYTES: usize = 512 * 1024;

/// The limits of a stored report, which keep it below 100 KiB. The remainder is dropped.
const MAX_PORTS: usize = 2048;
const MAX_ROUTES: usize = 512;
const MAX_PROBLEMS: usize = 32;
const MAX_TEXT_BYTES: usize = 500;
const MAX_ROUTE_BYTES: usize = "255.255.255.255/32".len();

/// The reports. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reports(Arc<Mutex<BTreeMap<String, Received>>>);

type Received = (Instant, Arc<NetworkReport>);

impl Reports {
    /// Replaces the report of a node.
    pub fn insert(&self, node_id: String, mut report: NetworkReport) {
        report.node_id.clone_from(&node_id);
        self.put(node_id, report);
    }

    /// Replaces the report of this manager about its gossip with engines.
    pub fn insert_gossip(&self, report: NetworkReport) {
        // No node has this ID.
        self.put(String::new(), report);
    }

    fn put(&self, key: String, mut report: NetworkReport) {
        report.tcp_ports.truncate(MAX_PORTS);
        report.udp_ports.truncate(MAX_PORTS);
        report.routes.retain(|route| route.len() <= MAX_ROUTE_BYTES);
        report.routes.truncate(MAX_ROUTES);
        report.problems.truncate(MAX_PROBLEMS);
        for problem in &mut report.problems {
            for text in [&mut problem.peer_id, &mut problem.text, &mut problem.remedy] {
                text.truncate(text.floor_char_boundary(MAX_TEXT_BYTES));
            }
        }
        // The copy has no spare capacity.
        let received = (Instant::now(), Arc::new(report.clone()));
        let mut all = self.0.lock();
        // Nodes come and go, and perhaps nobody reads the reports.
        if all.insert(key, received).is_none() && all.len().is_power_of_two() {
            forget_old(&mut all);
        }
    }

    /// Returns the recent reports, ordered by node ID.
    pub fn recent(&self) -> Vec<Arc<NetworkReport>> {
        let mut all = self.0.lock();
        forget_old(&mut all);
        all.values().map(|(_, report)| report.clone()).collect()
    }

    /// Returns a source of the routes in the recent reports.
    pub fn routes(self) -> Routes {
        Routes::new(move || {
            let reports = self.recent();
            let routes = reports.iter().flat_map(|report| &report.routes);
            routes.filter_map(|route| route.parse().ok()).collect()
        })
    }
}

fn forget_old(all: &mut BTreeMap<String, Received>) {
    let now = Instant::now();
    all.retain(|_, (at, _)| now - *at < MAX_AGE);
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use skep_proto::skep::NetworkProblem;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_report_belongs_to_its_sender_is_bounded_and_expires() {
        let problem = NetworkProblem {
            text: "€".repeat(1000),
            ..Default::default()
        };
        let report = NetworkReport {
            node_id: "other".to_owned(),
            tcp_ports: (0..65_536).collect(),
            udp_ports: (0..65_536).collect(),
            routes: vec!["x".repeat(1000); 1000],
            problems: vec![problem; 1000],
        };
        let reports = Reports::default();
        reports.insert("n1".to_owned(), report);
        assert_eq!(reports.recent()[0].node_id, "n1");
        assert!(reports.recent()[0].encoded_len() < 100 * 1024);
        tokio::time::advance(MAX_AGE).await;
        assert!(reports.recent().is_empty());
    }
}
