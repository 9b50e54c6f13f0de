//! The service `KeptLogs`. It fetches pages from the nodes as fast as its client reads, and joins them by time.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use futures_util::{StreamExt as _, stream};
use prost::Message as _;
use skep_model::{features::HISTORY, kept_logs::MAX_TEXT, node};
use skep_proto::{
    id,
    skep::{
        KeptLine, LogPage, LogQuery, ReadLogsCall, kept_logs_server::KeptLogs, node_call::Call,
    },
    v1::Node,
};
use skep_store::Task;
use tokio::sync::{Semaphore, SemaphorePermit};
use tonic::{Request, Response, Status, async_trait};

use crate::{
    broker::Messages,
    node_commands::{CommandBroker, PARALLEL, Term},
};

/// The bytes that the pages of all nodes have together, and the size of one page.
const BUFFER: usize = 8 << 20;
const MIN_PAGE: usize = 4 << 10;
const MAX_PAGE: usize = 256 << 10;

/// Bounds the memory of all readers.
static READERS: Semaphore = Semaphore::const_new(16);

/// The unread lines of one node.
struct Feed {
    node_id: String,
    lines: VecDeque<KeptLine>,
}

struct Reader {
    term: Arc<Term>,
    id: String,
    page_size: usize,
    /// The feeds that have lines, by the time of the first one.
    feeds: BTreeMap<(i64, i32, String), Feed>,
    problems: Vec<String>,
    _permit: SemaphorePermit<'static>,
}

/// Fetches the next page of a node. It has no lines after the end.
async fn fetch(term: &Arc<Term>, node_id: String, call: ReadLogsCall) -> Result<Feed, Status> {
    let mut lines = term.call(&node_id, Call::ReadLogs(call)).await?.lines;
    let snapshot = term.store.snapshot();
    // A node only speaks for itself. Nobody knows any more where a removed task was.
    lines.retain_mut(|line| {
        let context = line
            .message
            .as_mut()
            .and_then(|message| message.context.as_mut());
        context.is_some_and(|context| {
            context.node_id.clone_from(&node_id);
            snapshot
                .get::<Task>(&context.task_id)
                .is_none_or(|task| task.node_id == node_id)
        })
    });
    Ok(Feed {
        node_id,
        lines: lines.into(),
    })
}

impl Reader {
    fn call(&self, query: Option<LogQuery>) -> ReadLogsCall {
        ReadLogsCall {
            reader_id: self.id.clone(),
            query,
            page_size: self.page_size as u32,
        }
    }

    fn add(&mut self, feed: Result<Feed, Status>) {
        match feed {
            Ok(feed) => {
                if let Some(first) = feed.lines.front().and_then(|line| line.message.as_ref()) {
                    let time = first.timestamp.unwrap_or_default();
                    self.feeds
                        .insert((time.seconds, time.nanos, feed.node_id.clone()), feed);
                }
            }
            Err(status) => self.problems.push(status.message().to_owned()),
        }
    }

    async fn next(&mut self) -> Option<LogPage> {
        let (mut lines, mut bytes) = (Vec::new(), 0);
        while bytes < MAX_PAGE
            && let Some((_, mut feed)) = self.feeds.pop_first()
        {
            let line = feed.lines.pop_front();
            bytes += line.as_ref().map_or(0, KeptLine::encoded_len);
            lines.extend(line);
            let feed = match feed.lines.is_empty() {
                true => fetch(&self.term, feed.node_id, self.call(None)).await,
                false => Ok(feed),
            };
            self.add(feed);
        }
        let problems = std::mem::take(&mut self.problems);
        (!lines.is_empty() || !problems.is_empty()).then_some(LogPage { lines, problems })
    }
}

#[async_trait]
impl KeptLogs for CommandBroker {
    type ReadKeptLogsStream = Messages<LogPage>;

    async fn read_kept_logs(
        &self,
        request: Request<LogQuery>,
    ) -> Result<Response<Messages<LogPage>>, Status> {
        let (term, query) = (self.term()?, request.into_inner());
        let is_long = [&query.stack, &query.service, &query.search]
            .iter()
            .any(|text| text.len() > MAX_TEXT);
        if is_long || query.stack.is_empty() && query.service.is_empty() {
            return Err(Status::invalid_argument(format!(
                "name a stack or a service; names and searches have at most {MAX_TEXT} bytes"
            )));
        }
        let permit = READERS.try_acquire();
        let permit = permit.map_err(|_| {
            Status::resource_exhausted("too many logs are being read; try again later")
        })?;
        let mut nodes = Vec::from_iter(term.store.snapshot().all::<Node>().cloned());
        nodes.retain(|node| HISTORY.is_on(node));
        nodes.sort_by(|a, b| node::name(a).cmp(node::name(b)));
        let mut reader = Reader {
            term: term.clone(),
            id: id::random(),
            page_size: (BUFFER / nodes.len().max(1)).clamp(MIN_PAGE, MAX_PAGE),
            feeds: BTreeMap::new(),
            problems: Vec::new(),
            _permit: permit,
        };
        let first = Vec::from_iter(
            nodes
                .iter()
                .map(|node| fetch(&term, node.id.clone(), reader.call(Some(query.clone())))),
        );
        let feeds: Vec<_> = stream::iter(first).buffered(PARALLEL).collect().await;
        feeds.into_iter().for_each(|feed| reader.add(feed));
        let pages = stream::unfold(reader, async |mut reader| {
            Some((Ok(reader.next().await?), reader))
        });
        Ok(Response::new(term.stream(pages)))
    }
}
