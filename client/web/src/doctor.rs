//! The findings of the doctor.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use serde::Serialize;
use skep_client::doctor::{self, Diagnosis};

use crate::{connection::Connection, error::Error, recent::Recent, view::unix_now};

/// The time for which browsers share a report. The doctor reads all objects and connects to other nodes.
const MAX_AGE: Duration = Duration::from_secs(60);

/// The same for a user who asks for a new report.
const MIN_AGE: Duration = Duration::from_secs(2);

/// The maximum number of findings that are shown.
const MAX_FINDINGS: usize = 200;

/// Examines the cluster for browsers with the same rights.
#[derive(Default)]
pub struct Doctor {
    report: Recent<Arc<Report>>,
    /// Each further attempt of a user without the right would be a line of the audit trail.
    was_refused: AtomicBool,
}

/// The result of all checks.
#[derive(Serialize)]
pub struct Report {
    at: i64,
    /// The worst first.
    findings: Vec<FindingView>,
    /// The number of findings that are not in the list.
    more: usize,
    extent: String,
    unchecked: Option<String>,
}

#[derive(Serialize)]
struct FindingView {
    severity: &'static str,
    check: &'static str,
    id: String,
    problem: String,
    consequence: String,
    remedy: String,
}

impl Doctor {
    /// Returns a recent report, or a new one if the user has asked for that.
    pub async fn report(&self, from: &Connection, is_new: bool) -> Result<Arc<Report>, Error> {
        let examine = Box::pin(async {
            let report = doctor::examine(from.client().await?, from.sockets()).await?;
            let more = report.diagnoses.len().saturating_sub(MAX_FINDINGS);
            let findings = report.diagnoses.into_iter().take(MAX_FINDINGS);
            Ok(Arc::new(Report {
                at: unix_now(),
                findings: findings.map(FindingView::from).collect(),
                more,
                extent: report.extent,
                unchecked: report.unchecked,
            }))
        });
        let max_age = match (is_new, self.was_refused.load(Ordering::Relaxed)) {
            (true, _) => MIN_AGE,
            (false, true) => Duration::MAX,
            (false, false) => MAX_AGE,
        };
        let report = self.report.get(max_age, examine).await;
        let is_refused = report.as_ref().is_err_and(Error::is_refusal);
        self.was_refused.store(is_refused, Ordering::Relaxed);
        report
    }
}

impl From<Diagnosis> for FindingView {
    fn from(finding: Diagnosis) -> Self {
        Self {
            severity: finding.severity.word(),
            check: finding.topic.kind.check(),
            id: finding.topic.id,
            problem: finding.problem,
            consequence: finding.consequence,
            remedy: finding.remedy,
        }
    }
}
