//! Finds problems in a cluster, with their consequences and remedies.
//!
//! The module `facts` reads everything that the checks look at. The checks are functions of these facts, without any
//! other input.

mod advice;
mod copies;
mod encryption;
mod facts;
mod finding;
mod images;
mod machine;
mod managers;
mod network;
mod nodes;
mod overlays;
mod placement;
mod process;
mod restarts;
mod services;
mod sockets;
#[cfg(test)]
mod tests;
mod volumes;

use std::path::PathBuf;

use self::facts::Facts;
pub use self::{
    encryption::{has_public_overlays, is_public},
    finding::{Finding, Severity},
    nodes::mixed_versions,
};
use crate::{Client, Error};

/// The result of all checks.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Report {
    /// The problems, the worst first.
    pub findings: Vec<Finding>,
    /// The numbers of checked objects, in words.
    pub extent: String,
    /// The reason why the disk and the descriptors of the manager were not checked.
    pub unchecked: Option<String>,
}

/// Examines the cluster, and the process behind the first of the control sockets `sockets` that answers.
///
/// # Errors
/// Fails if the manager does not answer or refuses a call. A cluster without a leader is a finding.
pub async fn examine(client: &Client, sockets: &[PathBuf]) -> Result<Report, Error> {
    let facts = facts::read(client, sockets).await?;
    Ok(Report {
        findings: findings(&facts),
        extent: facts.extent(),
        unchecked: facts.process.err(),
    })
}

/// Returns all problems, the worst first.
fn findings(facts: &Facts) -> Vec<Finding> {
    let mut findings = Vec::new();
    managers::check(facts, &mut findings);
    nodes::check(facts, &mut findings);
    network::check(facts, &mut findings);
    overlays::check(facts, &mut findings);
    encryption::check(facts, &mut findings);
    services::check(facts, &mut findings);
    sockets::check(facts, &mut findings);
    volumes::check(facts, &mut findings);
    copies::check(facts, &mut findings);
    images::check(facts, &mut findings);
    machine::check(facts, &mut findings);
    findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
    findings
}
