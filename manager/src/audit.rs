//! The service `Audit`. Each manager has the entries of the calls that it has received, and asks the others for theirs.

pub(crate) mod subject;
mod trail;

use std::time::Duration;

use futures_util::future::join_all;
use skep_model::node;
use skep_proto::{
    skep::{
        AuditEntry, ReadAuditRequest, ReadAuditResponse, audit_client::AuditClient,
        audit_server::Audit,
    },
    v1::Node,
};
use skep_raft::Status as RaftStatus;
use skep_security::{ServerName, Tls};
use skep_store::Store;
use tokio::{sync::watch, time::timeout};
use tonic::{Code, Request, Response, Status};

pub use self::trail::DIRECTORY;
pub(crate) use self::trail::Trail;

/// The largest number of entries in an answer.
const MAX_ENTRIES: u32 = 10_000;

/// The time limit for the answer of a manager.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The server of this service.
#[derive(Clone)]
pub(crate) struct AuditService {
    pub trail: Trail,
    pub store: Store,
    pub status: watch::Receiver<RaftStatus>,
    pub tls: Tls,
}

impl AuditService {
    async fn ask(&self, addr: &str, query: ReadAuditRequest) -> Result<Vec<AuditEntry>, String> {
        let channel = self
            .tls
            .channel(addr, ServerName::Manager)
            .map_err(|error| error.to_string())?;
        let mut client = AuditClient::new(channel).max_decoding_message_size(usize::MAX);
        match timeout(TIMEOUT, client.read_audit(query)).await {
            Ok(Ok(answer)) => Ok(answer.into_inner().entries),
            // An older manager refuses calls that it does not know.
            Ok(Err(status))
                if matches!(status.code(), Code::Unimplemented | Code::PermissionDenied) =>
            {
                Err("it is a Docker engine or has an older swarmd".to_owned())
            }
            _ => Err("it does not answer".to_owned()),
        }
    }
}

#[tonic::async_trait]
impl Audit for AuditService {
    async fn read_audit(
        &self,
        request: Request<ReadAuditRequest>,
    ) -> Result<Response<ReadAuditResponse>, Status> {
        let mut query = request.into_inner();
        if !(1..=MAX_ENTRIES).contains(&query.limit) {
            return Err(Status::invalid_argument(format!(
                "ask for 1 to {MAX_ENTRIES} entries"
            )));
        }
        let own_id = self.tls.current().identity().node_id.clone();
        let mut members = self.status.borrow().members.clone();
        members.retain(|member| member.node_id == own_id || !query.own_only);
        query.own_only = true;
        let answers = members
            .iter()
            .map(async |member| match member.node_id == own_id {
                true => self
                    .trail
                    .read(query.clone())
                    .await
                    .map_err(|error| error.to_string()),
                false => Box::pin(self.ask(&member.addr, query.clone())).await,
            });
        let (answers, mut all) = (join_all(answers).await, ReadAuditResponse::default());
        let snapshot = self.store.snapshot();
        for (member, answer) in members.iter().zip(answers) {
            let name = snapshot
                .get::<Node>(&member.node_id)
                .map_or(&*member.node_id, |found| node::name(found));
            match answer {
                Ok(entries) => all
                    .entries
                    .extend(entries.into_iter().map(|entry| AuditEntry {
                        manager: name.to_owned(),
                        ..entry
                    })),
                Err(why) => drop(all.silent_managers.insert(name.to_owned(), why)),
            }
        }
        all.entries
            .sort_by_key(|entry| entry.time.map(|time| (time.seconds, time.nanos)));
        all.entries
            .drain(..all.entries.len().saturating_sub(query.limit as usize));
        Ok(Response::new(all))
    }
}
