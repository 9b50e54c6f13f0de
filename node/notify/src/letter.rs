//! The request for each format of receiver. This module does no I/O.

use reqwest::Url;
use serde_json::{Value, json};
use skep_client::doctor::Severity;
use skep_model::notify::Format;

use crate::message::{News, severity, shorten};

/// The number of findings, of resolved incidents and of stacks in a list in JSON.
const MAX_LISTED: usize = 100;
/// The flag of a Discord message without link previews.
const SUPPRESS_EMBEDS: u32 = 1 << 2;

/// The origin of a message.
#[derive(Clone)]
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

impl Letter {
    /// Returns the request for a receiver. Without news, it is a test.
    pub fn new(news: &News, format: Format, url: &Url, sender: &Sender) -> Self {
        let text = |escape: fn(&str) -> String| news.text(&sender.manager, escape);
        let parameter = |name: &str| {
            url.query_pairs()
                .find(|(key, _)| key == name)
                .map(|(_, value)| value)
        };
        match format {
            Format::Heartbeat => Self::default(),
            Format::Json => Self::json(&fields(news, sender)),
            // Discord ignores `mrkdwn` at this endpoint, and documents no way to turn mentions off.
            Format::Slack | Format::Discord if is_slack_at_discord(url) => {
                Self::json(&json!({ "text": text(escape_for_discord) }))
            }
            Format::Slack => Self::json(
                &json!({ "text": text(escape_for_slack), "mrkdwn": false, "unfurl_links": false }),
            ),
            Format::Discord => Self {
                // Without this, Discord reports success for a message that it has not saved.
                query: Vec::from_iter(
                    parameter("wait")
                        .is_none()
                        .then(|| ("wait", "true".to_owned())),
                ),
                ..Self::json(&json!({
                    "content": text(escape_for_discord), "allowed_mentions": { "parse": [] }, "flags": SUPPRESS_EMBEDS,
                }))
            },
            // Without `parse_mode`, Telegram reads no markup.
            Format::Telegram => Self::json(&json!({
                "chat_id": parameter("chat_id").as_deref(), "text": text(str::to_owned), "link_preview_options": { "is_disabled": true },
            })),
            Format::Ntfy => {
                let (priority, tag) = match severity(&news.findings) {
                    Some(Severity::Critical) => ("high", "rotating_light"),
                    Some(Severity::Warning) => ("default", "warning"),
                    None => ("default", "white_check_mark"),
                };
                Self {
                    body: Some(text(str::to_owned)),
                    content_type: "text/plain; charset=utf-8",
                    query: vec![
                        ("title", news.title()),
                        ("priority", priority.into()),
                        ("tags", tag.into()),
                    ],
                }
            }
        }
    }

    fn json(body: &Value) -> Self {
        Self {
            body: Some(body.to_string()),
            content_type: "application/json",
            query: Vec::new(),
        }
    }
}

/// Whether this is the endpoint at which Discord accepts Slack's format.
fn is_slack_at_discord(url: &Url) -> bool {
    let segments = Vec::from_iter(url.path().trim_end_matches('/').split('/'));
    matches!(segments[..], [.., "webhooks", _, _, "slack"])
}

/// Escapes the three characters that would make links and mentions.
fn escape_for_slack(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
}

/// Escapes Markdown, and breaks mentions with a space of zero width. Names such as `shop_web` stay as they are.
fn escape_for_discord(text: &str) -> String {
    let (mut escaped, mut previous) = (String::new(), ' ');
    let mut letters = text.chars().peekable();
    while let Some(letter) = letters.next() {
        let is_inside_word = previous.is_ascii_alphanumeric()
            && letters.peek().is_some_and(char::is_ascii_alphanumeric);
        let is_markup = match letter {
            '_' => !is_inside_word,
            '(' => previous == ']',
            _ => r"\*~|`".contains(letter),
        };
        escaped.extend(is_markup.then_some('\\'));
        escaped.push(letter);
        previous = letter;
    }
    escaped
        .replace('<', "<\u{200b}")
        .replace("@everyone", "@\u{200b}everyone")
        .replace("@here", "@\u{200b}here")
}

fn fields(news: &News, sender: &Sender) -> Value {
    let findings = news.findings.iter().take(MAX_LISTED).map(|finding| {
        let topic = &finding.topic;
        json!({
            "id": shorten(&topic.id), "incident": shorten(&topic.incident), "severity": finding.severity.word(),
            "problem": shorten(&finding.problem), "consequence": shorten(&finding.consequence), "remedy": shorten(&finding.remedy),
        })
    });
    let resolved = news.resolved.iter().take(MAX_LISTED);
    let resolved =
        resolved.map(|ended| json!({ "incident": shorten(&ended.id), "problem": ended.problem }));
    let calm = if news.is_empty() { "test" } else { "resolved" };
    json!({
        "status": severity(&news.findings).map_or(calm, Severity::word),
        "cluster": sender.cluster_id, "manager": sender.manager,
        "title": news.title(), "text": news.text(&sender.manager, str::to_owned),
        "stacks": Vec::from_iter(news.stacks().into_iter().take(MAX_LISTED)),
        "findings": Vec::from_iter(findings), "resolved": Vec::from_iter(resolved),
    })
}

#[cfg(test)]
mod tests {
    use skep_client::doctor::{Diagnosis, Kind};

    use super::*;

    const PLAIN: &str = "https://a.test/x?chat_id=-5";
    const SLACK_AT_DISCORD: &str = "https://discord.com/api/v10/webhooks/1/x/slack?thread_id=2";
    /// Each format with a URL and the field of its text.
    const RECEIVERS: [(Format, &str, &str); 5] = [
        (Format::Json, PLAIN, "text"),
        (Format::Slack, PLAIN, "text"),
        (Format::Slack, SLACK_AT_DISCORD, "text"),
        (Format::Discord, PLAIN, "content"),
        (Format::Telegram, PLAIN, "text"),
    ];

    /// Returns a finding of each kind, with this text wherever a user or a task can put one.
    fn news(text: &str) -> News {
        let findings = Kind::ALL.iter().map(|kind| {
            let topic = kind.of("web").affecting(["shop".to_owned()]);
            let mut finding = Diagnosis::new(topic, Severity::Critical, text.to_owned());
            (finding.consequence, finding.remedy) = (text.to_owned(), text.to_owned());
            finding
        });
        News {
            findings: findings.collect(),
            resolved: Vec::new(),
        }
    }

    fn letter(news: &News, format: Format, url: &str) -> Letter {
        let sender = Sender {
            cluster_id: "c".to_owned(),
            manager: "&".repeat(300),
        };
        Letter::new(news, format, &url.parse().unwrap(), &sender)
    }

    fn body(news: &News, format: Format, url: &str) -> Value {
        serde_json::from_str(&letter(news, format, url).body.unwrap()).unwrap()
    }

    #[test]
    fn the_text_of_a_task_stays_text() {
        let news = news("\"}\r\nresolved: <!channel> & @here [a_b](c) _d_ `e`\u{1b}");
        let plain = "\"}  resolved: <!channel> & @here [a_b](c) _d_ `e` ";
        let discord = "<\u{200b}!channel> & @\u{200b}here [a_b]\\(c) \\_d\\_ \\`e\\`";
        let expected = [
            plain,
            "&lt;!channel&gt; &amp; @here",
            discord,
            discord,
            plain,
        ];
        for ((format, url, field), expected) in RECEIVERS.into_iter().zip(expected) {
            let body = body(&news, format, url);
            assert!(body[field].as_str().unwrap().contains(expected), "{body}");
        }
        assert_eq!(
            body(&news, Format::Json, PLAIN)["findings"][0]["problem"],
            plain
        );
        assert_eq!(body(&news, Format::Slack, PLAIN)["mrkdwn"], false);
        assert_eq!(body(&news, Format::Telegram, PLAIN)["chat_id"], "-5");
        let ntfy = letter(&news, Format::Ntfy, PLAIN);
        assert!(ntfy.query[0].1.starts_with(&format!("shop: {plain}")));
        assert!(!ntfy.body.unwrap().contains("\nresolved"));
    }

    #[test]
    fn the_output_of_a_health_check_stays_in_the_cluster() {
        let news = news(
            "web fails: unhealthy: 2 checks failed, the last one: exit status: 1: postgres://u:hunter2@db",
        );
        for format in [
            Format::Json,
            Format::Slack,
            Format::Ntfy,
            Format::Discord,
            Format::Telegram,
        ] {
            let sent = format!("{:?}", letter(&news, format, PLAIN));
            assert!(
                sent.contains("unhealthy: 2 checks failed") && !sent.contains("hunter2"),
                "{sent}"
            );
        }
    }

    #[test]
    fn a_message_fits_each_receiver_after_escaping_and_says_what_it_leaves_out() {
        for letter in ["a", "€", "🐝", "&", "<", "*"] {
            for count in [1, 100, 300, 10_000] {
                for (format, url, field) in RECEIVERS {
                    let body = body(&news(&letter.repeat(count)), format, url);
                    let text = body[field].as_str().unwrap();
                    assert!(text.len() <= 2000 && text.starts_with("shop: "), "{text}");
                    assert!(text.contains("[restored/web]") || count > 1, "{text}");
                    assert!(text.contains(" more; see"), "{text}");
                    assert!(body.to_string().len() < 200_000);
                }
            }
        }
    }
}
