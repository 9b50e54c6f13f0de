//! Calls to nodes. Each has one answer. Dropping a call cancels it.

use std::{collections::HashMap, sync::Arc, time::Duration};

use futures_util::stream;
use skep_model::volume::{is_aware, is_name};
use skep_proto::{
    id,
    skep::{
        AnswerCallResponse, CallAnswer, ListenCallsRequest, NodeCall, node_call::Call,
        node_calls_server::NodeCalls,
    },
    v1::{Node, node_status::State},
};
use skep_store::Kind;
use tokio::{
    sync::{mpsc, oneshot},
    time::timeout,
};
use tonic::{Code, Request, Response, Status, async_trait};

use super::{
    CommandBroker, Term,
    requests::{NamedNode, not_found, shorten},
    volumes,
};
use crate::{broker::Messages, dispatcher::caller};

/// The largest number of open calls to a node. Each can be followed by its cancellation.
const MAX_CALLS: usize = 32;

/// The time between two checks whether the node of an open call is down.
const LOOK: Duration = Duration::from_millis(500);

/// A node that listens. Its calls fail when it is dropped.
pub(super) struct Callee {
    /// Differs for each stream. A node forgets its operations with the stream.
    session: String,
    queue: mpsc::Sender<Box<NodeCall>>,
    open: HashMap<String, oneshot::Sender<CallAnswer>>,
}

impl Term {
    /// Returns the ID of the stream on which a node listens.
    pub(super) fn session(&self, node_id: &str) -> Option<String> {
        self.state
            .lock()
            .callees
            .of(node_id)
            .next()
            .map(|it| it.session.clone())
    }

    pub(super) fn node(&self, node_id: &str) -> Result<Arc<Node>, Status> {
        let node = self.store.snapshot().get::<Node>(node_id).cloned();
        node.ok_or_else(|| not_found(Kind::Node, &shorten(node_id.to_owned())))
    }

    /// Calls a node, and waits as long as it is up.
    pub(super) async fn call(
        self: &Arc<Self>,
        node_id: &str,
        call: Call,
    ) -> Result<CallAnswer, Status> {
        let (node, id) = (self.node(node_id)?, id::random());
        let named = NamedNode::of(&node);
        let (answer, mut answered) = oneshot::channel();
        {
            let mut state = self.state.lock();
            let callee = state.callees.of(node_id).next().ok_or_else(|| match is_aware(&node) {
                true => Status::unavailable(format!("{named} is not connected")),
                false => Status::failed_precondition(format!("{named} is a Docker engine or has an older swarmd, so its disk and its tasks cannot be reached")),
            })?;
            let message = Box::new(NodeCall {
                id: id.clone(),
                call: Some(call),
            });
            if callee.open.len() >= MAX_CALLS || callee.queue.try_send(message).is_err() {
                return Err(Status::resource_exhausted(format!(
                    "{named} has too many calls already; try again later"
                )));
            }
            callee.open.insert(id.clone(), answer);
        }
        let _open = self.guard(move |state| {
            let is_stuck = state.callees.of(&node.id).any(|callee| {
                let cancel = Box::new(NodeCall {
                    id: id.clone(),
                    call: Some(Call::Cancel(id.clone())),
                });
                callee.open.remove(&id).is_some() && callee.queue.try_send(cancel).is_err()
            });
            if is_stuck {
                state.callees.evict(&node.id);
            }
        });
        let mut answer = loop {
            match self.run(timeout(LOOK, &mut answered)).await? {
                Ok(answer) => break answer.map_err(|_| named.disconnected())?,
                Err(_) if self.node(node_id)?.status().state() == State::Down => {
                    return Err(named.disconnected());
                }
                Err(_) => {}
            }
        };
        if answer.code != Code::Ok as i32 {
            return Err(Status::new(
                answer.code.into(),
                format!("{named}: {}", shorten(answer.error)),
            ));
        }
        answer.volumes.retain(|it| is_name(&it.name));
        Ok(answer)
    }
}

#[async_trait]
impl NodeCalls for CommandBroker {
    type ListenCallsStream = Messages<NodeCall>;

    async fn listen_calls(
        &self,
        request: Request<ListenCallsRequest>,
    ) -> Result<Response<Messages<NodeCall>>, Status> {
        let (term, (node_id, _)) = (self.term()?, caller(&request)?);
        let (queue, unread) = mpsc::channel(2 * MAX_CALLS);
        let callee = Callee {
            session: id::random(),
            queue,
            open: HashMap::new(),
        };
        let number = {
            let callees = &mut term.state.lock().callees;
            callees.evict(&node_id);
            callees.add(&node_id, callee)
        };
        tokio::spawn(volumes::keep_settling(term.clone(), node_id.clone(), None));
        let listener = term.guard(move |state| state.callees.remove(&node_id, number));
        let calls = stream::unfold((unread, listener), async |mut open| {
            let call = open.0.recv().await.map(|call| *call);
            let ended = || {
                Status::aborted(
                    "this node has opened another stream, or it does not read its calls",
                )
            };
            Some((call.ok_or_else(ended), open))
        });
        Ok(Response::new(term.stream(calls)))
    }

    async fn answer_call(
        &self,
        request: Request<CallAnswer>,
    ) -> Result<Response<AnswerCallResponse>, Status> {
        let (term, (node_id, _)) = (self.term()?, caller(&request)?);
        let answer = request.into_inner();
        let waiting = term
            .state
            .lock()
            .callees
            .of(&node_id)
            .find_map(|it| it.open.remove(&answer.id));
        // A call that was cancelled needs no answer.
        if let Some(waiting) = waiting {
            let _ = waiting.send(answer);
        }
        Ok(Response::new(AnswerCallResponse {}))
    }
}
