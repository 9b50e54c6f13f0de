//! The logs of services, tasks and containers.

use std::{borrow::Cow, sync::Arc};

use axum::{
    body::Body,
    extract::{Path, State},
    response::Response,
};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use jiff::Timestamp;
use skep_client::{LogReader, lookup};
use skep_proto::v1::{
    LogMessage, LogSelector, LogStream, LogSubscriptionOptions, TaskSpec, task_spec::Runtime,
};
use tonic::Status;

use crate::{
    error::Error, local::NodeContainers, request::Query, response::framed, response::streamed,
    shared::Shared,
};

/// The number of the stream for errors of the server itself. Clients print them and end with an error.
const SYSTEM_ERROR: u8 = 3;

/// The output format of log lines.
#[derive(Clone, Copy, Debug, Default)]
struct Format {
    timestamps: bool,
    details: bool,
    /// Whether the output is that of a terminal. It has only one stream, and no frames.
    is_terminal: bool,
}

/// Answers `GET /services/{id}/logs`.
pub async fn of_service(
    State(shared): State<Arc<Shared>>,
    Path(id): Path<String>,
    query: Query,
) -> Result<Response, Error> {
    let service = lookup::service(shared.client().await?, &id).await?;
    let selector = LogSelector {
        service_ids: vec![service.id.clone()],
        ..Default::default()
    };
    answer(&shared, &query, selector, service.spec().task()).await
}

/// Answers `GET /tasks/{id}/logs`.
pub async fn of_task(
    State(shared): State<Arc<Shared>>,
    Path(id): Path<String>,
    query: Query,
) -> Result<Response, Error> {
    let task = lookup::task(shared.client().await?, &id).await?;
    let selector = LogSelector {
        task_ids: vec![task.id.clone()],
        ..Default::default()
    };
    answer(&shared, &query, selector, task.spec()).await
}

async fn answer(
    shared: &Shared,
    query: &Query,
    selector: LogSelector,
    spec: &TaskSpec,
) -> Result<Response, Error> {
    let is_terminal = matches!(&spec.runtime, Some(Runtime::Container(container)) if container.tty);
    let format = Format::new(query, is_terminal);
    let options = options(query)?;
    let mut reader = LogReader::new(shared.client().await?, selector);
    reader.subscribe(options).await?;
    let messages = stream::unfold(reader, async |mut reader| {
        Some((reader.next().await.transpose()?, reader))
    });
    let frames = messages.flat_map(move |received| {
        let frames = match received {
            Ok(messages) => messages
                .iter()
                .map(|message| format.frame(message))
                .collect(),
            Err(status) => vec![format.error(&status)],
        };
        stream::iter(frames.into_iter().map(Ok::<_, std::convert::Infallible>))
    });
    Ok(format.response(Body::from_stream(frames)))
}

/// Answers `GET /containers/{id}/logs` on a node without an engine.
pub async fn of_container(
    node: &dyn NodeContainers,
    task_id: &str,
    has_terminal: bool,
    query: &Query,
) -> Result<Response, Error> {
    let (format, mut options) = (Format::new(query, has_terminal), options(query)?);
    let until = match query.get("until") {
        "" | "0" => Timestamp::MAX,
        until => time(until)
            .ok_or_else(|| Error::invalid(format!("invalid value for until: {until:?}")))?,
    };
    options.follow &= until > Timestamp::now();
    let end = match options.follow {
        true => Timestamp::now().duration_until(until).unsigned_abs(),
        false => std::time::Duration::MAX,
    };
    let messages = node.logs(task_id, options).await;
    let messages = messages.map_err(|status| Error::unimplemented(status.message()))?;
    let is_wanted = move |it: &LogMessage| {
        it.timestamp.is_none_or(|it| {
            (it.seconds, it.nanos) <= (until.as_second(), until.subsec_nanosecond())
        })
    };
    let frames = messages
        .take_while(move |it| std::future::ready(it.iter().all(is_wanted)))
        .take_until(tokio::time::sleep(end))
        .map(move |it| {
            Ok::<_, std::convert::Infallible>(
                it.map_or_else(|it| format.error(&it), |it| format.frame(&it)),
            )
        });
    Ok(format.response(Body::from_stream(frames)))
}

fn options(query: &Query) -> Result<LogSubscriptionOptions, Error> {
    let wanted = [("stdout", LogStream::Stdout), ("stderr", LogStream::Stderr)];
    let wanted = wanted.into_iter().filter(|(name, _)| query.flag(name));
    let streams: Vec<_> = wanted.map(|(_, stream)| stream.into()).collect();
    if streams.is_empty() {
        return Err(Error::untyped(
            "Bad parameters: you must choose at least one stream",
        ));
    }
    let tail = match query.get("tail") {
        "" | "all" => 0,
        number => match number.parse::<i64>() {
            Ok(lines) if lines >= 0 => -lines.saturating_add(1),
            Ok(_) => return Err(Error::untyped("negative tail values not supported")),
            Err(_) => {
                let message = "tail value must be a positive integer or \"all\"";
                return Err(Error::untyped(message));
            }
        },
    };
    let since = match query.get("since") {
        "" | "0" => None,
        since => Some(
            time(since)
                .ok_or_else(|| Error::invalid(format!("invalid value for since: {since:?}")))?,
        ),
    };
    Ok(LogSubscriptionOptions {
        streams,
        follow: query.flag("follow"),
        tail,
        since: since.map(|since| skep_proto::Timestamp {
            seconds: since.as_second(),
            nanos: since.subsec_nanosecond(),
        }),
    })
}

/// Reads a time in Unix seconds, with or without a fraction.
pub(super) fn time(text: &str) -> Option<Timestamp> {
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, "0"));
    if fraction.is_empty()
        || fraction.len() > 9
        || !fraction.bytes().all(|byte| byte.is_ascii_digit())
    {
        return None;
    }
    let nanos = format!("{fraction:0<9}").parse().ok()?;
    Timestamp::new(seconds.parse().ok()?, nanos).ok()
}

impl Format {
    fn new(query: &Query, is_terminal: bool) -> Self {
        Self {
            timestamps: query.flag("timestamps"),
            details: query.flag("details"),
            is_terminal,
        }
    }

    fn response(self, frames: Body) -> Response {
        let content_type = match self.is_terminal {
            true => "application/vnd.docker.raw-stream",
            false => "application/vnd.docker.multiplexed-stream",
        };
        streamed(content_type, frames)
    }

    /// Returns a message as the client reads it. A piece of a line gets no newline, as on an engine.
    fn frame(self, message: &LogMessage) -> Bytes {
        let mut line = Vec::with_capacity(message.data.len() + 256);
        if self.timestamps {
            let time = message.timestamp.unwrap_or_default();
            let time = Timestamp::new(time.seconds, time.nanos).unwrap_or_default();
            line.extend_from_slice(format!("{time:.9} ").as_bytes());
        }
        if self.details {
            line.extend_from_slice(details(message).as_bytes());
            line.push(b' ');
        }
        line.extend_from_slice(&message.data);
        if self.is_terminal {
            return line.into();
        }
        let stream = match message.stream() {
            LogStream::Stderr => 2,
            _ => 1,
        };
        framed(stream, &line)
    }

    /// Returns the error frame that ends an incomplete stream.
    fn error(self, status: &Status) -> Bytes {
        let text = format!("Error grabbing logs: {}\n", Error::from(status.clone()));
        match self.is_terminal {
            true => text.into(),
            false => framed(SYSTEM_ERROR, text.as_bytes()),
        }
    }
}

/// Returns the origin of a message and its attributes, sorted, as `key=value,key=value`.
fn details(message: &LogMessage) -> String {
    let from = message.context();
    let mut details = vec![
        ("com.docker.swarm.node.id", &*from.node_id),
        ("com.docker.swarm.service.id", &*from.service_id),
        ("com.docker.swarm.task.id", &*from.task_id),
    ];
    // The log of a container names no origin.
    details.retain(|_| message.context.is_some());
    details.extend(message.attrs.iter().map(|attr| (&*attr.key, &*attr.value)));
    details.sort_unstable();
    let escape = |text: &str| -> String {
        let parts = form_urlencoded::byte_serialize(text.as_bytes());
        parts
            .map(Cow::Borrowed)
            .collect::<Vec<Cow<'_, str>>>()
            .concat()
    };
    let details: Vec<_> = details
        .into_iter()
        .map(|(key, value)| format!("{}={}", escape(key), escape(value)))
        .collect();
    details.join(",")
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::{LogAttr, LogContext};

    use super::*;

    fn message(data: &'static str, stream: LogStream) -> LogMessage {
        LogMessage {
            context: Some(LogContext {
                service_id: "s".to_owned(),
                node_id: "n".to_owned(),
                task_id: "t".to_owned(),
            }),
            timestamp: Some(skep_proto::Timestamp {
                seconds: 1_795_229_427,
                nanos: 502_952_331,
            }),
            stream: stream.into(),
            data: data.as_bytes().to_vec().into(),
            attrs: Vec::new(),
        }
    }

    #[test]
    fn a_line_becomes_a_frame_as_engines_send_it() {
        let plain = Format::default();
        let line = message("out1\n", LogStream::Stdout);
        assert_eq!(&plain.frame(&line)[..], b"\x01\0\0\0\0\0\0\x05out1\n");
        let partial = message("err1", LogStream::Stderr);
        assert_eq!(&plain.frame(&partial)[..], b"\x02\0\0\0\0\0\0\x04err1");
        let all = Format {
            timestamps: true,
            details: true,
            is_terminal: true,
        };
        let expected = "2026-11-21T02:50:27.502952331Z com.docker.swarm.node.id=n,\
                        com.docker.swarm.service.id=s,com.docker.swarm.task.id=t out1\n";
        assert_eq!(all.frame(&line), expected);
    }

    #[test]
    fn attributes_are_escaped_and_sorted() {
        let mut line = message("", LogStream::Stdout);
        line.attrs.push(LogAttr {
            key: "a b".to_owned(),
            value: "1,2=3".to_owned(),
        });
        assert!(details(&line).starts_with("a+b=1%2C2%3D3,com.docker.swarm.node.id=n,"));
    }

    #[test]
    fn options_are_those_of_the_client() {
        let read = |query: &str| options(&Query::parse(query));
        assert_eq!(read("stdout=1").unwrap().tail, 0);
        assert_eq!(read("stderr=1&tail=10").unwrap().tail, -11);
        let since = read("stdout=1&since=17.05").unwrap().since.unwrap();
        assert_eq!((since.seconds, since.nanos), (17, 50_000_000));
        for (query, message) in [
            ("", "Bad parameters: you must choose at least one stream"),
            ("stdout=1&tail=-5", "negative tail values not supported"),
            (
                "stdout=1&tail=foo",
                "tail value must be a positive integer or \"all\"",
            ),
        ] {
            assert_eq!(read(query).unwrap_err().to_string(), message);
        }
        assert!(read("stdout=1&since=yesterday").is_err());
    }
}
