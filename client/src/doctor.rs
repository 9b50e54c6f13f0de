//! Finds problems in a cluster, with their consequences and remedies.
//!
//! The module `reading` reads everything that the checks look at. The checks are functions of these facts, without any
//! other input.

mod access;
mod addresses;
mod advice;
mod affected;
mod backups;
mod causes;
mod clocks;
mod copies;
mod deploys;
mod disks;
mod domains;
mod encryption;
mod facts;
mod finding;
mod health;
mod images;
mod jobs;
mod machine;
mod managers;
mod members;
mod network;
mod nodes;
mod overlays;
mod placement;
mod process;
mod proxy_network;
mod reading;
mod receivers;
mod restarts;
mod services;
mod sockets;
#[cfg(test)]
mod tests;
mod topic;
mod users;
mod volumes;

use std::path::PathBuf;

use skep_model::node;
use skep_proto::v1::node_status::State;

use self::facts::Facts;
pub use self::{
    encryption::{has_public_overlays, is_public},
    finding::{Diagnosis, Finding, Severity},
    nodes::mixed_versions,
    topic::{Kind, Topic},
};
use crate::{Client, Error};

/// The result of all checks.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Report {
    /// The problems, the worst first.
    pub findings: Vec<Finding>,
    /// The same problems with their IDs.
    pub diagnoses: Vec<Diagnosis>,
    /// Whether the managers have answered. Otherwise only their quorum was checked.
    pub is_complete: bool,
    /// The names of the nodes that are not ready, so that nothing is known of their disks and networks.
    pub absent_nodes: Vec<String>,
    /// The numbers of checked objects, in words.
    pub extent: String,
    /// The reason why the disk and the descriptors of the manager were not checked.
    pub unchecked: Option<String>,
}

/// Examines the cluster. If the manager is too old or too broken to report its disk and its descriptors, they are read
/// from the process behind the first of the control sockets `sockets` that answers.
///
/// # Errors
/// Fails if the manager does not answer or refuses a call. A cluster without a leader is a finding.
pub async fn examine(client: &Client, sockets: &[PathBuf]) -> Result<Report, Error> {
    let facts = reading::read(client, sockets).await?;
    let diagnoses = findings(&facts);
    let absent = facts
        .nodes
        .iter()
        .filter(|node| node.status().state() != State::Ready);
    Ok(Report {
        findings: diagnoses.iter().cloned().map(Finding::from).collect(),
        diagnoses,
        is_complete: facts.silence.is_none(),
        absent_nodes: absent.map(|node| node::name(node).to_owned()).collect(),
        extent: facts.extent(),
        unchecked: facts
            .process
            .clone()
            .err()
            .filter(|_| !facts.is_self_reporting()),
    })
}

/// Returns all problems, the worst first.
fn findings(facts: &Facts) -> Vec<Diagnosis> {
    let mut findings = Vec::new();
    managers::check(facts, &mut findings);
    nodes::check(facts, &mut findings);
    clocks::check(facts, &mut findings);
    network::check(facts, &mut findings);
    overlays::check(facts, &mut findings);
    encryption::check(facts, &mut findings);
    services::check(facts, &mut findings);
    members::check(facts, &mut findings);
    deploys::check(facts, &mut findings);
    domains::check(facts, &mut findings);
    access::check(facts, &mut findings);
    sockets::check(facts, &mut findings);
    volumes::check(facts, &mut findings);
    copies::check(facts, &mut findings);
    backups::check(facts, &mut findings);
    findings.extend(disks::check(&facts.account, &facts.services));
    images::check(facts, &mut findings);
    machine::check(facts, &mut findings);
    health::check(facts, &mut findings);
    receivers::check(facts, &mut findings);
    users::check(facts, &mut findings);
    causes::link(facts, &mut findings);
    affected::add_stacks(facts, &mut findings);
    addresses::check(facts, &mut findings);
    findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
    findings
}
