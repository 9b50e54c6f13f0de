//! The form of a message for each kind of receiver. This module does no I/O.

use serde_json::{Value, json};
use skep_client::doctor::{self, Diagnosis, Severity};
use skep_model::reason::Notice;
use skep_proto::skep::receiver::Kind;

/// The length of each text of a finding, in bytes.
const MAX_TEXT: usize = 600;
/// The length of the title, and of the whole text for people. ntfy turns more than 4096 bytes into an attachment.
const MAX_TITLE: usize = 150;
const MAX_BODY: usize = 3800;
/// The number of findings and of resolved incidents in JSON.
const MAX_LISTED: usize = 100;

/// The findings and the resolved incidents that a receiver has not got yet.
#[derive(Debug, Default)]
pub(crate) struct News {
    pub findings: Vec<Diagnosis>,
    pub resolved: Vec<Resolved>,
}

#[derive(Debug)]
pub(crate) struct Resolved {
    pub id: String,
    pub problem: String,
}

/// The origin of a message.
pub(crate) struct Sender {
    pub cluster_id: String,
    pub manager: String,
}

/// A request without its URL.
#[derive(Debug, Default)]
pub(crate) struct Letter {
    /// `None` for a request with the method GET.
    pub body: Option<String>,
    pub content_type: &'static str,
    pub query: Vec<(&'static str, String)>,
}

fn cut(text: &str, bytes: usize) -> String {
    let plain = text.replace(char::is_control, " ");
    match plain.len() > bytes {
        true => format!("{}…", &plain[..plain.floor_char_boundary(bytes)]),
        false => plain,
    }
}

/// Returns a text as one line of limited length. It may come from a task, whose output can have secrets.
pub(crate) fn shorten(text: &str) -> String {
    match Notice::FailedChecks.before(text) {
        Some(before) => {
            cut(before, MAX_TEXT) + "checks failed; `swarmctl doctor` shows their output"
        }
        None => cut(text, MAX_TEXT),
    }
}

impl News {
    pub fn is_empty(&self) -> bool {
        self.findings.is_empty() && self.resolved.is_empty()
    }

    /// Returns the request for a kind of receiver. Without news, it is a test.
    pub fn letter(&self, kind: Kind, sender: &Sender) -> Letter {
        let (title, text) = (self.title(), self.text(sender));
        let as_json = |value: Value| Letter {
            body: Some(value.to_string()),
            content_type: "application/json",
            query: Vec::new(),
        };
        match kind {
            Kind::Heartbeat => Letter::default(),
            Kind::Json => as_json(self.json(sender, &title, &text)),
            // These three characters would make links and mentions.
            Kind::Slack => as_json(json!({
                "text": text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;"),
                "mrkdwn": false,
                "unfurl_links": false,
            })),
            Kind::Ntfy => {
                let (priority, tag) = match self.severity() {
                    Some(Severity::Critical) => ("high", "rotating_light"),
                    Some(Severity::Warning) => ("default", "warning"),
                    None => ("default", "white_check_mark"),
                };
                Letter {
                    body: Some(text),
                    content_type: "text/plain; charset=utf-8",
                    query: vec![
                        ("title", title),
                        ("priority", priority.into()),
                        ("tags", tag.into()),
                    ],
                }
            }
        }
    }

    fn severity(&self) -> Option<Severity> {
        self.findings.iter().map(|finding| finding.severity).max()
    }

    fn title(&self) -> String {
        let title = match (self.findings.first(), self.resolved.first()) {
            (Some(first), _) => {
                // A dead server matters because of the services that it takes down.
                let mut others = self.findings[1..].iter();
                let service = others.find(|other| other.topic.kind == doctor::Kind::Service);
                let problems = [first].into_iter().chain(service);
                format!(
                    "Skep: {}",
                    Vec::from_iter(problems.map(|finding| shorten(&finding.problem))).join("; ")
                )
            }
            (None, Some(resolved)) => format!("Skep, resolved: {}", resolved.problem),
            (None, None) => "Skep: a test".to_owned(),
        };
        cut(&title, MAX_TITLE)
    }

    fn text(&self, sender: &Sender) -> String {
        let findings = self.findings.iter().map(|finding| {
            let [id, problem, consequence, remedy] = texts(finding);
            format!(
                "{}: {problem} [{id}]\n{consequence}\n-> {remedy}\n\n",
                finding.severity.word()
            )
        });
        let resolved = self.resolved.iter();
        let resolved = resolved
            .map(|ended| format!("resolved: {} [{}]\n\n", ended.problem, shorten(&ended.id)));
        let (mut text, mut more) = (String::new(), 0);
        for part in findings.chain(resolved) {
            match more == 0 && text.len() + part.len() <= MAX_BODY {
                true => text.push_str(&part),
                false => more += 1,
            }
        }
        match more {
            0 if self.is_empty() => text.push_str("This is a test. Findings will arrive here.\n\n"),
            0 => {}
            more => text.push_str(&format!("And {more} more; see `swarmctl doctor`.\n\n")),
        }
        text + "From the manager " + &cut(&sender.manager, MAX_TITLE)
    }

    fn json(&self, sender: &Sender, title: &str, text: &str) -> Value {
        let findings = self.findings.iter().take(MAX_LISTED).map(|finding| {
            let [id, problem, consequence, remedy] = texts(finding);
            json!({
                "id": id, "incident": shorten(&finding.topic.incident), "severity": finding.severity.word(),
                "problem": problem, "consequence": consequence, "remedy": remedy,
            })
        });
        let resolved = self.resolved.iter().take(MAX_LISTED);
        let resolved = resolved
            .map(|ended| json!({ "incident": shorten(&ended.id), "problem": ended.problem }));
        let calm = if self.is_empty() { "test" } else { "resolved" };
        json!({
            "status": self.severity().map_or(calm, Severity::word),
            "cluster": sender.cluster_id, "manager": sender.manager, "title": title, "text": text,
            "findings": Vec::from_iter(findings), "resolved": Vec::from_iter(resolved),
        })
    }
}

fn texts(finding: &Diagnosis) -> [String; 4] {
    [
        &finding.topic.id,
        &finding.problem,
        &finding.consequence,
        &finding.remedy,
    ]
    .map(|text| shorten(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn letter(kind: Kind, problem: &str, count: usize) -> Letter {
        let finding = Diagnosis::new(
            doctor::Kind::Service.of("web"),
            Severity::Critical,
            problem.to_owned(),
        );
        let news = News {
            findings: vec![finding; count],
            resolved: Vec::new(),
        };
        let sender = Sender {
            cluster_id: "c".to_owned(),
            manager: "m".to_owned(),
        };
        news.letter(kind, &sender)
    }

    #[test]
    fn the_text_of_a_task_stays_text() {
        let problem = "\"}\r\nresolved: <!channel> & <http://x|y>\u{1b}";
        let parsed =
            |kind| serde_json::from_str::<Value>(&letter(kind, problem, 1).body.unwrap()).unwrap();
        let plain = "\"}  resolved: <!channel> & <http://x|y> ";
        assert_eq!(parsed(Kind::Json)["findings"][0]["problem"], plain);
        let slack = parsed(Kind::Slack);
        assert!(
            slack["text"]
                .as_str()
                .unwrap()
                .contains("&lt;!channel&gt; &amp; &lt;http")
        );
        assert_eq!(slack["mrkdwn"], false);
        let ntfy = letter(Kind::Ntfy, problem, 1);
        assert_eq!(ntfy.query[0], ("title", format!("Skep: {plain}")));
        assert!(!ntfy.body.unwrap().contains("\nresolved"));
    }

    #[test]
    fn the_output_of_a_health_check_stays_in_the_cluster() {
        let problem = "web fails: unhealthy: 2 checks failed, the last one: exit status: 1: postgres://u:hunter2@db";
        for kind in [Kind::Json, Kind::Slack, Kind::Ntfy] {
            let sent = format!("{:?}", letter(kind, problem, 2));
            assert!(
                sent.contains("unhealthy: 2 checks failed") && !sent.contains("hunter2"),
                "{sent}"
            );
        }
    }

    #[test]
    fn a_message_is_bounded_and_says_what_it_leaves_out() {
        let long = "€".repeat(10_000);
        let body = letter(Kind::Ntfy, &long, 1000).body.unwrap();
        assert!(body.len() < 4096 && body.contains("And 995 more"), "{body}");
        assert!(letter(Kind::Json, &long, 1000).body.unwrap().len() < 100_000);
    }
}
