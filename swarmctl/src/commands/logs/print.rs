//! Prints logs as the docker command line does.

use std::{collections::BTreeMap, io::Write as _};

use skep_client::{Client, lookup};
use skep_proto::{
    Timestamp,
    skep::KeptLine,
    v1::{LogMessage, LogStream, Node},
};

use super::Options;
use crate::{
    Error,
    commands::Session,
    output::{Format, harmless, node_name, one_line, short_id},
};

/// The separator between the origin of a line and its text.
const SEPARATOR: &str = "    | ";

/// Writes a message to the stream that its task wrote it to. Files and pipes get it unchanged. For a terminal,
/// control characters are replaced.
fn write(
    session: &mut Session<'_>,
    prefix: &str,
    message: &LogMessage,
    raw: bool,
) -> Result<(), Error> {
    let io = &mut session.io;
    let (out, is_terminal) = match message.stream() {
        LogStream::Stderr => (&mut io.err, io.err_is_terminal),
        _ => (&mut io.out, io.out_is_terminal),
    };
    out.write_all(prefix.as_bytes())?;
    match is_terminal {
        true => out.write_all(harmless(&message.data).as_bytes())?,
        false => out.write_all(&message.data)?,
    }
    if !raw && !message.data.ends_with(b"\n") {
        // This message was only a part of a line. End the line, because the next one begins with its origin.
        out.write_all(b"\n")?;
    }
    Ok(())
}

/// The place of a task in its service.
#[derive(Clone)]
struct Place {
    service: String,
    slot: u64,
}

/// Prints lines, each with its origin.
pub(super) struct Printer<'a> {
    client: &'a Client,
    options: &'a Options,
    /// The origins of lines by task ID and node ID.
    tasks: BTreeMap<(String, String), String>,
    nodes: BTreeMap<String, String>,
    /// The places of tasks that may be gone, by their IDs.
    places: BTreeMap<String, Place>,
    /// The width of the longest origin so far. Shorter ones are padded.
    width: usize,
}

impl<'a> Printer<'a> {
    pub(super) fn new(client: &'a Client, options: &'a Options) -> Self {
        Self {
            client,
            options,
            tasks: BTreeMap::new(),
            nodes: BTreeMap::new(),
            places: BTreeMap::new(),
            width: 0,
        }
    }

    /// Notes the origin of a kept line, and returns the line itself.
    pub(super) fn learn(&mut self, line: KeptLine) -> Option<LogMessage> {
        let KeptLine {
            message,
            service,
            slot,
        } = line;
        let task_id = &message.as_ref()?.context().task_id;
        if !self.places.contains_key(task_id) {
            self.places.insert(task_id.clone(), Place { service, slot });
        }
        message
    }

    /// Prints lines and flushes the output, because a reader may be waiting for them.
    pub(super) async fn print(
        &mut self,
        session: &mut Session<'_>,
        messages: &[LogMessage],
    ) -> Result<(), Error> {
        if session.format == Format::Json {
            session.print_lines(messages)?;
        } else {
            for message in messages {
                let prefix = self.prefix(message).await;
                write(session, &prefix, message, self.options.raw)?;
            }
        }
        Ok(session.io.out.flush()?)
    }

    async fn prefix(&mut self, message: &LogMessage) -> String {
        let mut prefix = String::new();
        if self.options.timestamps {
            prefix = timestamp(message.timestamp.as_ref());
            prefix.push(' ');
        }
        if !self.options.raw {
            let origin = self.origin(message).await;
            self.width = self.width.max(origin.chars().count());
            prefix.push_str(&format!("{origin:width$}{SEPARATOR}", width = self.width));
        }
        prefix
    }

    /// Returns the origin of a line as `service.slot.task@node`.
    ///
    /// If a name cannot be read now, its ID is used instead. Otherwise, a change of leader would lose a line
    /// that was already received.
    async fn origin(&mut self, message: &LogMessage) -> String {
        let from = message.context();
        let key = (from.task_id.clone(), from.node_id.clone());
        if let Some(known) = self.tasks.get(&key) {
            return known.clone();
        }
        let task = match self.places.get(&from.task_id) {
            Some(place) => Ok(place.clone()),
            None => lookup::task(self.client, &from.task_id)
                .await
                .map(|task| Place {
                    service: task.service_annotations().name.clone(),
                    slot: task.slot,
                }),
        };
        let mut origin = self.task(&from.task_id, &from.service_id, task.as_ref().ok());
        origin.push('@');
        origin.push_str(&self.node(&from.node_id).await);
        // A log can exist longer than its task.
        if matches!(task, Ok(_) | Err(skep_client::Error::NotFound { .. })) {
            self.tasks.insert(key, origin.clone());
        }
        origin
    }

    fn task(&self, task_id: &str, service_id: &str, task: Option<&Place>) -> String {
        let name = task.map_or("", |task| &task.service);
        let service = match name {
            "" => service_id,
            _ if self.options.no_resolve => service_id,
            name => name,
        };
        let mut text = one_line(service);
        if let Some(task) = task {
            text.push_str(&format!(".{}", task.slot));
        }
        if !self.options.no_task_ids {
            let id = match self.options.no_trunc {
                true => task_id,
                false => short_id(task_id),
            };
            text.push_str(&format!(".{}", one_line(id)));
        }
        text
    }

    async fn node(&mut self, id: &str) -> String {
        if self.options.no_resolve {
            return one_line(id);
        }
        if let Some(known) = self.nodes.get(id) {
            return known.clone();
        }
        let Ok(node) = lookup::node(self.client, id).await else {
            return one_line(id);
        };
        let name = name(&node);
        self.nodes.insert(id.to_owned(), name.clone());
        name
    }
}

fn name(node: &Node) -> String {
    one_line(&node_name(node))
}

/// Formats a time in RFC 3339 with all nine digits of the fraction, so that lines are aligned.
fn timestamp(at: Option<&Timestamp>) -> String {
    let at = at.and_then(|at| jiff::Timestamp::new(at.seconds, at.nanos).ok());
    format!("{:.9}", at.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_written_with_nine_digits() {
        let at = Timestamp {
            seconds: 1_767_323_045,
            nanos: 7,
        };
        assert_eq!(timestamp(Some(&at)), "2026-01-02T03:04:05.000000007Z");
        assert_eq!(timestamp(None), "1970-01-01T00:00:00.000000000Z");
    }
}
