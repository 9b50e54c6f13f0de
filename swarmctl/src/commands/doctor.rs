//! `swarmctl doctor`.
//!
//! [`facts`] reads everything that the checks look at. The checks are functions of these facts, without any other
//! input.

mod facts;
mod finding;
mod machine;
mod managers;
mod network;
mod nodes;
mod overlays;
mod process;
mod services;
#[cfg(test)]
mod tests;

use clap::Args;

pub(super) use self::nodes::mixed_versions;
use self::{
    facts::Facts,
    finding::{Finding, Severity},
};
use super::Session;
use crate::{Error, output::Format};

/// Looks for problems in the cluster. Shows the consequence of each problem and a command that fixes it.
///
/// Run it on a manager as root. Then it also checks the disk and the file descriptors of that manager.
#[derive(Debug, Args)]
#[command(after_help = "\
Exit codes, as monitoring systems expect them:
  0  no problem
  1  warnings
  2  critical problems
  3  no manager can be reached")]
pub(crate) struct Doctor {
    /// Print nothing. Only the exit code tells the result
    #[arg(short, long)]
    quiet: bool,
}

impl Doctor {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let facts = facts::read(session).await?;
        let findings = findings(&facts);
        if !self.quiet {
            print(session, &facts, &findings)?;
        }
        match findings.iter().map(|finding| finding.severity).max() {
            None => Ok(()),
            Some(severity) => Err(Error::Unhealthy {
                is_critical: severity == Severity::Critical,
            }),
        }
    }
}

/// Returns all problems, the worst first.
fn findings(facts: &Facts) -> Vec<Finding> {
    let mut findings = Vec::new();
    managers::check(facts, &mut findings);
    nodes::check(facts, &mut findings);
    network::check(facts, &mut findings);
    overlays::check(facts, &mut findings);
    services::check(facts, &mut findings);
    machine::check(facts, &mut findings);
    findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
    findings
}

fn print(session: &mut Session<'_>, facts: &Facts, findings: &[Finding]) -> Result<(), Error> {
    match session.format {
        Format::Json => {
            for finding in findings {
                writeln!(session.io.out, "{}", finding.to_json())?;
            }
            return Ok(());
        }
        Format::Template(_) => return session.print_table(&finding::table(findings)),
        Format::Table => {}
    }
    let colours = session.io.colours;
    for finding in findings {
        finding.write(&mut session.io.out, colours)?;
    }
    let summary = match findings.len() {
        0 => "No problems found".to_owned(),
        1 => "1 problem found".to_owned(),
        count => format!("{count} problems found"),
    };
    writeln!(session.io.out, "{summary}. Checked: {}.", facts.extent())?;
    let machine = facts.process.as_ref().err();
    let note = machine
        .map(|why| format!("Not checked: the disk and the descriptors of this manager ({why})."));
    session.print_note(note)
}
