//! The title and the text of a message. This module does no I/O.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use skep_client::doctor::{Diagnosis, Kind, Severity};
use skep_model::reason::Notice;

/// The length of each text of a finding, in bytes.
const MAX_TEXT: usize = 600;
/// The length of a list of names, and of a problem that is only mentioned, in bytes.
const MAX_PHRASE: usize = 240;
/// The length of a text without its last lines, in bytes after escaping. Discord has the lowest limit: 2,000 characters.
const MAX_BODY: usize = 1600;
/// The number of incidents of one kind that a text describes.
const MAX_ALIKE: usize = 3;

/// The findings and the resolved incidents that a receiver has not got yet.
#[derive(Clone, Debug, Default)]
pub(crate) struct News {
    /// Those of one incident follow each other, with the cause first.
    pub findings: Vec<Diagnosis>,
    pub resolved: Vec<Resolved>,
}

#[derive(Clone, Debug)]
pub(crate) struct Resolved {
    pub id: String,
    pub problem: String,
    pub stacks: BTreeSet<String>,
}

fn cut(text: &str, bytes: usize) -> String {
    match text.len() > bytes {
        true => format!("{}…", &text[..text.floor_char_boundary(bytes)]),
        false => text.to_owned(),
    }
}

/// Returns a text as one line of limited length. It may come from a task, whose output can have secrets.
pub(crate) fn shorten(text: &str) -> String {
    let line = |text: &str| cut(&text.replace(char::is_control, " "), MAX_TEXT);
    match Notice::FailedChecks.before(text) {
        Some(before) => line(before) + "checks failed; `swarmctl doctor` shows their output",
        None => line(text),
    }
}

fn phrase(text: &str) -> String {
    cut(&shorten(text), MAX_PHRASE)
}

/// Joins as many names as fit, and counts the others.
fn list(names: &[&str]) -> String {
    let mut length = 0;
    let fitting = names.iter().take_while(|name| {
        length += name.len() + 2;
        length <= MAX_PHRASE
    });
    let shown = Vec::from_iter(fitting.map(|name| shorten(name)));
    match names.len() - shown.len() {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}

/// Returns the words with which a title or a paragraph begins.
fn subject(stacks: &BTreeSet<String>) -> String {
    match stacks.is_empty() {
        true => "Skep".to_owned(),
        false => list(&Vec::from_iter(stacks.iter().map(String::as_str))),
    }
}

/// Returns the stacks that any of the findings affects.
pub(crate) fn stacks(findings: &[Diagnosis]) -> BTreeSet<String> {
    findings
        .iter()
        .flat_map(|finding| finding.topic.stacks.clone())
        .collect()
}

pub(crate) fn severity(findings: &[Diagnosis]) -> Option<Severity> {
    findings.iter().map(|finding| finding.severity).max()
}

/// Findings with one cause, which is the first.
struct Incident<'a>(&'a [Diagnosis]);

impl Incident<'_> {
    /// Returns the cause. A failover is named too, because it has lost writes.
    fn problem(&self) -> String {
        let (cause, failover) = (&self.0[0], Kind::Failover);
        let has_failed_over = self.0.iter().any(|finding| finding.topic.kind == failover);
        match has_failed_over && cause.topic.kind != failover {
            true => shorten(&cause.problem) + "; data has failed over",
            false => shorten(&cause.problem),
        }
    }

    fn heading(&self, problem: &str) -> String {
        let severity = severity(self.0).map_or("", Severity::word);
        let (subject, id) = (subject(&stacks(self.0)), phrase(&self.0[0].topic.id));
        format!("{subject}: {problem} ({severity}) [{id}]")
    }

    /// Describes the cause with its remedy, and one consequence of each kind.
    fn paragraph(&self) -> String {
        let cause = &self.0[0];
        let mut lines = vec![self.heading(&self.problem()), shorten(&cause.consequence)];
        let mut remedies = vec![&cause.remedy];
        let mut kinds = BTreeMap::<&str, Vec<&Diagnosis>>::new();
        for finding in &self.0[1..] {
            kinds
                .entry(finding.topic.kind.name())
                .or_default()
                .push(finding);
        }
        for alike in kinds.values() {
            let first = alike[0];
            let others = Vec::from_iter(alike[1..].iter().map(|other| other.topic.object()));
            lines.push(match others.is_empty() {
                true => format!("- {}", phrase(&first.problem)),
                false => format!("- {}; likewise {}", phrase(&first.problem), list(&others)),
            });
            // Only these need a decision about data, which the remedy of the cause does not make.
            if matches!(first.topic.kind, Kind::Standby | Kind::Failover) {
                remedies.push(&first.remedy);
            }
        }
        lines.extend(
            remedies
                .iter()
                .map(|remedy| format!("-> {}", shorten(remedy))),
        );
        lines.join("\n")
    }
}

impl News {
    pub fn is_empty(&self) -> bool {
        self.findings.is_empty() && self.resolved.is_empty()
    }

    /// Returns the same news with only names and IDs, for a receiver that has refused its texts.
    pub fn without_texts(&self) -> Self {
        let mut news = self.clone();
        for finding in &mut news.findings {
            finding.problem = "a problem".to_owned();
            finding.consequence = "This receiver has refused its description.".to_owned();
            finding.remedy = "swarmctl doctor".to_owned();
        }
        for resolved in &mut news.resolved {
            resolved.problem = "a problem".to_owned();
        }
        news
    }

    /// Returns the incidents, the worst first.
    fn incidents(&self) -> Vec<Incident<'_>> {
        let groups = self
            .findings
            .chunk_by(|one, next| one.topic.incident == next.topic.incident);
        let mut incidents = Vec::from_iter(groups.map(Incident));
        incidents.sort_by_key(|incident| Reverse(severity(incident.0)));
        incidents
    }

    /// Returns the stacks with new problems. Without any new problem, it returns those with resolved ones.
    pub fn stacks(&self) -> BTreeSet<String> {
        match self.findings.is_empty() {
            true => self
                .resolved
                .iter()
                .flat_map(|ended| ended.stacks.clone())
                .collect(),
            false => stacks(&self.findings),
        }
    }

    pub fn title(&self) -> String {
        let (problem, more) = match (&self.incidents()[..], &self.resolved[..]) {
            ([first, others @ ..], _) => (first.problem(), others.len()),
            ([], [first, others @ ..]) => (format!("resolved: {}", first.problem), others.len()),
            ([], []) => ("a test".to_owned(), 0),
        };
        let title = format!(
            "{}: {}",
            subject(&self.stacks()),
            cut(&problem, MAX_PHRASE / 2)
        );
        match more {
            0 => title,
            more => format!("{title} (and {more} more)"),
        }
    }

    /// Returns the paragraphs of the text, and the number of incidents that have none.
    fn paragraphs(&self) -> (Vec<String>, usize) {
        let (incidents, mut paragraphs, mut omitted) = (self.incidents(), Vec::new(), 0);
        let subject_of_all = subject(&self.stacks());
        match (incidents.len(), self.resolved.len()) {
            (0, 0) => paragraphs.push("This is a test. Findings will arrive here.".to_owned()),
            (0, count @ 2..) => {
                paragraphs.push(format!("{subject_of_all}: {count} problems are resolved"))
            }
            (count @ 2.., _) => paragraphs.push(format!("{subject_of_all}: {count} problems")),
            _ => {}
        }
        let mut counts = BTreeMap::<&str, usize>::new();
        for incident in &incidents {
            let count = counts.entry(incident.0[0].topic.kind.name()).or_default();
            match *count {
                0 => paragraphs.push(incident.paragraph()),
                1..MAX_ALIKE => paragraphs.push(incident.heading(&phrase(&incident.problem()))),
                _ => omitted += 1,
            }
            *count += 1;
        }
        paragraphs.extend(self.resolved.iter().map(|ended| {
            format!(
                "{}: resolved: {} [{}]",
                subject(&ended.stacks),
                phrase(&ended.problem),
                phrase(&ended.id)
            )
        }));
        (paragraphs, omitted)
    }

    /// Returns the text for people. `escape` keeps a receiver from reading any of it as markup.
    pub fn text(&self, manager: &str, escape: fn(&str) -> String) -> String {
        let (paragraphs, mut more) = self.paragraphs();
        let mut text = String::new();
        for paragraph in paragraphs.iter().map(|paragraph| escape(paragraph)) {
            let space = MAX_BODY.saturating_sub(text.len());
            // A cut paragraph is only useful if most of the space is left.
            match paragraph.len() <= space || space > MAX_BODY / 2 {
                true => text += &(cut(&paragraph, space) + "\n\n"),
                false => more += 1,
            }
        }
        if more > 0 {
            text += &format!("And {more} more; see `swarmctl doctor`.\n\n");
        }
        text + "From the manager " + &cut(&escape(&shorten(manager)), MAX_PHRASE)
    }
}

#[cfg(test)]
mod tests {
    use skep_client::doctor::Topic;

    use super::*;

    fn finding(topic: Topic, stack: Option<&str>, problem: &str) -> Diagnosis {
        let topic = topic.affecting(stack.map(str::to_owned));
        let mut finding = Diagnosis::new(topic, Severity::Warning, problem.to_owned());
        finding.consequence = "It hurts.".to_owned();
        finding.remedy = format!("fix {}", finding.topic.object());
        finding
    }

    fn news(findings: impl IntoIterator<Item = Diagnosis>) -> News {
        News {
            findings: Vec::from_iter(findings),
            resolved: Vec::new(),
        }
    }

    #[test]
    fn one_cause_is_one_paragraph_that_begins_with_all_stacks() {
        let consequence = |kind: Kind, stack| {
            let topic = kind.of(&format!("{stack}_db")).without(Some("a"));
            finding(topic, Some(stack), &format!("{} of {stack}", kind.name()))
        };
        let news = news([
            finding(Kind::NodeDown.of("a"), None, "a is down"),
            consequence(Kind::Service, "wiki"),
            consequence(Kind::Failover, "staging"),
            consequence(Kind::Failover, "production"),
        ]);
        let title = "production, staging, wiki: a is down; data has failed over";
        assert_eq!(news.title(), title);
        let lines = [
            &format!("{title} (warning) [node-down/a]"),
            "It hurts.",
            "- failover of staging; likewise production_db",
            "- service of wiki",
            "-> fix a",
            "-> fix staging_db",
            "",
            "From the manager m",
        ];
        assert_eq!(news.text("m", str::to_owned), lines.join("\n"));
    }

    #[test]
    fn many_incidents_of_one_kind_leave_space_for_others() {
        let names = Vec::from_iter((100..200).map(|number| format!("s{number}")));
        let services = names
            .iter()
            .map(|name| finding(Kind::Service.of(name), Some(name.as_str()), "fails"));
        let news = news(services.chain([finding(Kind::Versions.of(""), None, "they differ")]));
        assert!(
            news.title()
                .ends_with("s139 and 60 more: fails (and 100 more)")
        );
        let text = news.text("m", str::to_owned);
        assert_eq!(text.matches(": fails").count(), MAX_ALIKE, "{text}");
        assert!(
            text.contains("Skep: they differ") && text.contains("And 97 more"),
            "{text}"
        );
    }
}
