//! The findings of the leader's last examination, for Prometheus.

use std::collections::BTreeSet;

use skep_client::doctor::Diagnosis;
use skep_metrics::Sample;
use tokio::sync::watch;

/// The labels of the present findings. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Findings(watch::Sender<BTreeSet<[String; 3]>>);

impl Findings {
    pub(crate) fn set<'a>(&self, findings: impl Iterator<Item = &'a Diagnosis>) {
        let labels = findings.map(|finding| {
            [
                &finding.topic.id,
                finding.topic.kind.name(),
                finding.severity.word(),
            ]
            .map(str::to_owned)
        });
        self.0.send_replace(labels.collect());
    }

    /// Adds them to a scrape.
    pub fn sample(&self, sample: &mut Sample) {
        sample.gauges(
            "swarm_doctor_finding",
            "A problem that the leader has found. Always 1.",
            ["id", "kind", "severity"],
            self.0.borrow().iter().map(|labels| (labels.clone(), 1)),
        );
    }
}
