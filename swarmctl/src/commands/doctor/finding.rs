//! A problem and its remedy.

use std::io::{self, Write};

use serde_json::{Value, json};

use crate::output::{Table, one_line};

/// How urgent a problem is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Severity {
    /// The problem will cause a failure later, or has caused a minor one.
    Warning,
    /// The cluster or a service does not work, or the next failure stops it.
    Critical,
}

/// A problem.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Finding {
    pub severity: Severity,
    /// The one-word name of the check that found the problem.
    pub check: &'static str,
    /// A description of the problem.
    pub problem: String,
    /// The effect of the problem on the cluster.
    pub consequence: String,
    /// The command or the action that helps.
    pub remedy: String,
}

impl Severity {
    fn word(self) -> &'static str {
        match self {
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
}

impl Finding {
    pub(super) fn to_json(&self) -> Value {
        json!({
            "severity": self.severity.word(),
            "check": self.check,
            "problem": self.problem,
            "consequence": self.consequence,
            "remedy": self.remedy,
        })
    }

    /// Writes the problem as human-readable text.
    pub(super) fn write(&self, out: &mut dyn Write, colours: bool) -> io::Result<()> {
        let (start, end) = match (colours, self.severity) {
            (false, _) => ("", ""),
            (true, Severity::Warning) => ("\u{1b}[33m", "\u{1b}[0m"),
            (true, Severity::Critical) => ("\u{1b}[31m", "\u{1b}[0m"),
        };
        // Some of the texts come from nodes.
        writeln!(
            out,
            "{start}{}{end}: {}",
            self.severity.word(),
            one_line(&self.problem)
        )?;
        writeln!(out, "  {}", one_line(&self.consequence))?;
        writeln!(out, "  -> {}\n", one_line(&self.remedy))
    }
}

/// Returns the problems as rows for templates.
pub(super) fn table(findings: &[Finding]) -> Table {
    let mut table = Table::new(["SEVERITY", "CHECK", "PROBLEM", "CONSEQUENCE", "REMEDY"]);
    for finding in findings {
        table.row([
            finding.severity.word().to_owned(),
            finding.check.to_owned(),
            finding.problem.clone(),
            finding.consequence.clone(),
            finding.remedy.clone(),
        ]);
    }
    table
}
