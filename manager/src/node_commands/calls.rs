//! Calls to nodes. Each has one answer. Dropping a call cancels it.

use std::{sync::Arc, time::Duration};

use prost::Message;
use skep_model::{
    features::VOLUMES,
    volume::{directory::is_directory, is_name},
};
use skep_proto::{
    skep::{AnswerCallResponse, CallAnswer, ListenCallsRequest, NodeCall, node_call::Call},
    v1::{Node, node_status::State},
};
use skep_proto_internal::reply::{NodeCalls, Reply};
use skep_store::Kind;
use tokio::{sync::oneshot, time::timeout};
use tonic::{Code, Request, Response, Status, async_trait};

use super::{
    CommandBroker, Term, queue,
    requests::{NamedNode, not_found, shorten},
};
use crate::{broker::Messages, dispatcher::caller};

/// The time between two checks whether the node of an open call is down.
const LOOK: Duration = Duration::from_millis(500);

impl Term {
    /// Returns the ID of the stream on which a node listens.
    pub(crate) fn session(&self, node_id: &str) -> Option<String> {
        self.state.lock().calls.session(node_id)
    }

    pub(crate) fn node(&self, node_id: &str) -> Result<Arc<Node>, Status> {
        let node = self.store.snapshot().get::<Node>(node_id).cloned();
        node.ok_or_else(|| not_found(Kind::Node, &shorten(node_id.to_owned())))
    }

    /// Calls a node, and waits as long as it is up.
    pub(crate) async fn call(
        self: &Arc<Self>,
        node_id: &str,
        call: Call,
    ) -> Result<CallAnswer, Status> {
        Ok(self.call_with_reports(node_id, call).await?.answer)
    }

    /// Like [`Self::call`], for a call whose result is an encoded message.
    pub(crate) async fn ask<M: Message + Default>(
        self: &Arc<Self>,
        node_id: &str,
        call: Call,
    ) -> Result<M, Status> {
        let result = self.call_with_reports(node_id, call).await?.reports.result;
        M::decode(result).map_err(|error| {
            Status::internal(format!("a node has sent an unusable result: {error}"))
        })
    }

    /// Like [`Self::call`], with the reports that newer nodes add.
    pub(crate) async fn call_with_reports(
        self: &Arc<Self>,
        node_id: &str,
        call: Call,
    ) -> Result<Reply, Status> {
        let node = self.node(node_id)?;
        let named = NamedNode::of(&node);
        let absent = || match VOLUMES.is_on(&node) {
            true => Status::unavailable(format!("{named} is not connected")),
            false => Status::failed_precondition(format!(
                "{named} is a Docker engine or has an older swarmd, so its disk and its tasks cannot be reached"
            )),
        };
        let (answer, mut answered) = oneshot::channel();
        let id = self.state.lock().calls.send(&named, call, answer, absent)?;
        let _open = self.guard(move |state| state.calls.cancel(&node.id, &id));
        let Reply {
            mut answer,
            mut reports,
        } = loop {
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
        answer
            .volumes
            .retain(|stored| is_name(&stored.name) || is_directory(&stored.name));
        for report in &mut reports.volumes {
            node_id.clone_into(&mut report.node_id);
        }
        Ok(Reply { answer, reports })
    }
}

/// The service `NodeCalls`.
pub(crate) struct CallService {
    pub broker: CommandBroker,
    /// Runs with the ID of each node that begins to listen.
    pub greet: fn(Arc<Term>, String),
}

#[async_trait]
impl NodeCalls for CallService {
    type ListenCallsStream = Messages<NodeCall>;

    async fn listen_calls(
        &self,
        request: Request<ListenCallsRequest>,
    ) -> Result<Response<Messages<NodeCall>>, Status> {
        let (term, (node_id, _)) = (self.broker.term()?, caller(&request)?);
        let calls = queue::listen(&term, node_id.clone(), |channel| &mut channel.calls);
        (self.greet)(term, node_id);
        Ok(Response::new(calls))
    }

    async fn answer_call(
        &self,
        request: Request<Reply>,
    ) -> Result<Response<AnswerCallResponse>, Status> {
        let (term, (node_id, _)) = (self.broker.term()?, caller(&request)?);
        let reply = request.into_inner();
        let waiting = term.state.lock().calls.end(&node_id, &reply.answer.id);
        // A call that was cancelled needs no answer.
        if let Some(waiting) = waiting {
            let _ = waiting.send(reply);
        }
        Ok(Response::new(AnswerCallResponse {}))
    }
}
