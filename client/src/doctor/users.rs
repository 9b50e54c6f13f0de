//! Checks for keys that expire. Nobody may read the warnings of a pipeline's own commands.

use jiff::Timestamp;
use skep_model::rights::{Level, Rights};

use super::{
    facts::Facts,
    finding::{Diagnosis, Severity},
    topic::Kind,
};

/// A key is reported for this many seconds before its expiry, and for as long after it.
const NOTICE_SECONDS: u64 = 14 * 24 * 3600;

pub(super) fn check(facts: &Facts, findings: &mut Vec<Diagnosis>) {
    findings.extend(
        facts
            .users
            .iter()
            .filter_map(|rights| expiring(facts, rights)),
    );
}

fn expiring(facts: &Facts, rights: &Rights) -> Option<Diagnosis> {
    let (name, user) = (rights.user()?, rights.record()?);
    let end = Timestamp::from_second(user.expires?.seconds).ok()?;
    let is_near = facts.seconds_since(user.expires).unsigned_abs() <= NOTICE_SECONDS;
    let stacks = rights.stacks(Level::Viewer).map(ToString::to_string);
    (is_near && !user.key.is_empty()).then(|| Diagnosis {
        severity: Severity::Warning,
        topic: Kind::UserKey.of(name).affecting(stacks.filter(|pattern| pattern != "*")),
        problem: match end > facts.now {
            true => format!("the key of the user {name} expires at {end}"),
            false => format!("the key of the user {name} has expired at {end}"),
        },
        consequence: "The cluster refuses all commands with an expired key, including deploys.".to_owned(),
        remedy: format!(
            "extend it (swarmctl user update {name} --expires 365d), or remove the user (swarmctl user rm {name})"
        ),
    })
}
