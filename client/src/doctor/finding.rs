//! A problem and its remedy.

use super::topic::Topic;

/// How urgent a problem is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// The problem will cause a failure later, or has caused a minor one.
    Warning,
    /// The cluster or a service does not work, or the next failure stops it.
    Critical,
}

/// A problem.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// How urgent it is.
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

/// A problem with its ID.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Diagnosis {
    /// Its kind, its ID and its cause.
    pub topic: Topic,
    /// How urgent it is.
    pub severity: Severity,
    /// A description of the problem.
    pub problem: String,
    /// The effect of the problem on the cluster.
    pub consequence: String,
    /// The command or the action that helps.
    pub remedy: String,
}

impl Diagnosis {
    /// Creates one without a consequence and a remedy.
    pub fn new(topic: Topic, severity: Severity, problem: String) -> Self {
        Self {
            topic,
            severity,
            problem,
            consequence: String::new(),
            remedy: String::new(),
        }
    }
}

impl From<Diagnosis> for Finding {
    fn from(diagnosis: Diagnosis) -> Self {
        Self {
            severity: diagnosis.severity,
            check: diagnosis.topic.kind.check(),
            problem: diagnosis.problem,
            consequence: diagnosis.consequence,
            remedy: diagnosis.remedy,
        }
    }
}

impl Severity {
    /// Returns the name in lower case.
    pub fn word(self) -> &'static str {
        match self {
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
}
