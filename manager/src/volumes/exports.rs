//! The service `Exports`.

use std::{future::ready, sync::Arc, time::Duration};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use skep_model::{
    cluster_image,
    reason::after_removal,
    volume::{
        check_name,
        directory::is_directory,
        standby::{self, DEFAULT_PAUSE, TEMPORARY, check_pause},
    },
};
use skep_orchestrator::{
    images,
    standbys::sources,
    volumes::{Group, Users},
};
use skep_proto::{
    id,
    skep::{
        Blob, CheckpointChunk, ExportFrozenVolumesRequest, ExportFrozenVolumesResponse,
        FindBlobsCall, NoArguments, RoundSources, TransferBlobCall, exports_server::Exports,
        node_call::Call, source_call::Step as AtSource, standby_call::Step as AtStandby,
    },
    v1::Service,
};
use skep_store::By;
use tokio::{sync::mpsc, time::timeout};
use tonic::{Request, Response, Status, async_trait};

use super::standbys::{Ends, pipe};
use crate::{
    broker::Messages,
    node_commands::{
        CommandBroker, Term,
        pipes::{Pipe, both},
        relay::STALLED,
    },
};

/// The number of attempts to read the volumes within their pause. A burst of writes, or a task that starts, fails one.
const ATTEMPTS: usize = 3;

#[async_trait]
impl Exports for CommandBroker {
    type ExportFrozenVolumesStream = Messages<ExportFrozenVolumesResponse>;
    type ExportBlobStream = Messages<CheckpointChunk>;

    async fn export_frozen_volumes(
        &self,
        request: Request<ExportFrozenVolumesRequest>,
    ) -> Result<Response<Self::ExportFrozenVolumesStream>, Status> {
        let export = Export::plan(self.term()?, request.into_inner())?;
        Ok(Response::new(apart(|out| async move {
            let result = export.run(&out).await;
            export.remove().await;
            result
        })))
    }

    async fn export_blob(
        &self,
        request: Request<Blob>,
    ) -> Result<Response<Self::ExportBlobStream>, Status> {
        let (term, blob) = (self.term()?, request.into_inner());
        cluster_image::check_blob(&blob).map_err(Status::invalid_argument)?;
        let node_id = holder(&term, &blob).await?;
        let send = |transfer_id| {
            Call::SendBlob(TransferBlobCall {
                is_zstd: false,
                blob: Some(blob),
                transfer_id,
            })
        };
        Ok(Response::new(apart(|out| async move {
            forward(&term, &node_id, send, &out, |chunk| chunk).await
        })))
    }
}

/// Returns the ID of a node that has a blob.
async fn holder(term: &Arc<Term>, blob: &Blob) -> Result<String, Status> {
    let mut all = images::all(&term.store.snapshot());
    all.retain(|image| image.blobs.contains(blob));
    let holders = all
        .iter()
        .flat_map(|image| images::holders(&term.store.snapshot(), image));
    for node_id in Vec::from_iter(holders) {
        let find = Call::FindBlobs(FindBlobsCall {
            blobs: vec![blob.clone()],
            delete_others: false,
        });
        if term
            .call(node_id, find)
            .await
            .is_ok_and(|missing| missing.blobs.is_empty())
        {
            return Ok(node_id.to_owned());
        }
    }
    Err(Status::unavailable(
        "no node that stores the image is up; start one of them, or push the image again",
    ))
}

/// Runs `work` apart from the response, so that it ends in order although its client leaves or stops reading.
fn apart<T, F>(work: impl FnOnce(mpsc::Sender<T>) -> F) -> Messages<T>
where
    T: Send + 'static,
    F: Future<Output = Result<(), Status>> + Send + 'static,
{
    let (out, unread) = mpsc::channel(1);
    let done = tokio::spawn(work(out));
    let messages = stream::unfold(unread, async |mut unread| {
        Some((Ok(unread.recv().await?), unread))
    });
    let end = stream::once(done).filter_map(|done| {
        let result = done.unwrap_or_else(|error| Err(Status::internal(error.to_string())));
        ready(result.err().map(Err))
    });
    messages.chain(end).boxed()
}

/// Passes on what a call writes to its pipe.
async fn forward<T>(
    term: &Arc<Term>,
    node_id: &str,
    call: impl FnOnce(String) -> Call,
    out: &mpsc::Sender<T>,
    mut wrap: impl FnMut(CheckpointChunk) -> T,
) -> Result<(), Status> {
    let (pipe, mut chunks) = Pipe::from_node(term, node_id)?;
    let forward = async {
        while let Some(chunk) = chunks.try_next().await? {
            let sent = timeout(STALLED, out.send(wrap(chunk))).await;
            sent.ok().and_then(Result::ok).ok_or_else(|| {
                Status::deadline_exceeded(
                    "the export was cancelled because the client stopped reading the archive",
                )
            })?;
        }
        Ok(())
    };
    both(term.call(node_id, call(pipe.id.clone())), forward).await
}

/// An export through a temporary standby on the node of the original.
pub(super) struct Export {
    term: Arc<Term>,
    standby_id: String,
    pub node_id: String,
    pub names: Vec<String>,
    pause: Duration,
}

impl Export {
    pub fn plan(term: Arc<Term>, request: ExportFrozenVolumesRequest) -> Result<Self, Status> {
        check_name(&request.name).map_err(Status::invalid_argument)?;
        let snapshot = term.store.snapshot();
        let users = Users::of(&snapshot);
        let copy = users
            .find(&request.name, &request.node_id)
            .map_err(Status::failed_precondition)?;
        if copy.outdated {
            return Err(Status::failed_precondition(
                "this copy of the volume is stale, so there is no task to pause; export it \
                 without --frozen",
            ));
        }
        if term.node(&copy.node_id).is_err() {
            return Err(Status::not_found(format!(
                "its node has left the cluster; {}",
                after_removal(&copy.name)
            )));
        }
        let group = Group::of(&snapshot, &users, copy);
        let services = group
            .services
            .iter()
            .flat_map(|name| snapshot.find::<Service>(By::name(name)));
        let labelled = services
            .filter_map(|service| standby::pause(&service.spec().annotations().labels))
            .min();
        let asked = request
            .pause
            .map(|pause| pause.try_into().unwrap_or_default());
        let pause = asked.or(labelled).unwrap_or(DEFAULT_PAUSE);
        check_pause(pause).map_err(|why| Status::invalid_argument(format!("the pause: {why}")))?;
        let Group {
            mut names, node_id, ..
        } = group;
        names.retain(|name| !is_directory(name) && (request.together || *name == request.name));
        let standby_id = format!("{TEMPORARY}{}", id::random());
        Ok(Self {
            term,
            standby_id,
            node_id,
            names,
            pause,
        })
    }

    fn ends<'a>(&'a self, round_id: &'a str) -> Ends<'a> {
        Ends {
            term: &self.term,
            standby_id: &self.standby_id,
            round_id,
        }
    }

    async fn run(&self, out: &mpsc::Sender<ExportFrozenVolumesResponse>) -> Result<(), Status> {
        let point_id = tokio::select! {
            copied = self.copy() => copied?,
            () = out.closed() => return Ok(()),
        };
        for name in &self.names {
            let export = |id| self.send(&point_id, name, id);
            let mut first = name.clone();
            let wrap = |chunk| ExportFrozenVolumesResponse {
                name: std::mem::take(&mut first),
                chunk: Some(chunk),
            };
            forward(&self.term, &self.node_id, export, out, wrap).await?;
        }
        Ok(())
    }

    /// Returns the call that writes the archive of one volume to a pipe.
    pub fn send(&self, point_id: &str, name: &str, pipe_id: String) -> Call {
        self.ends(point_id)
            .standby(AtStandby::Export(pipe(name, pipe_id)))
    }

    /// Deletes the temporary standby. The node also does that at its next session.
    pub async fn remove(&self) {
        let ends = self.ends("");
        let removed = ends.ask(
            &self.node_id,
            ends.standby(AtStandby::Remove(NoArguments {})),
        );
        let _ = timeout(STALLED, removed).await;
    }

    /// Returns the ID of the point.
    pub async fn copy(&self) -> Result<String, Status> {
        let mut result = Err(Status::aborted(
            "the volumes have moved during the export; try again",
        ));
        for _ in 0..ATTEMPTS {
            let (round_id, sources) = (
                id::random(),
                sources(&self.term.store.snapshot(), &self.names, &self.node_id),
            );
            let ends = self.ends(&round_id);
            if sources.len() == self.names.len() {
                ends.ask(
                    &self.node_id,
                    ends.source(AtSource::Open(RoundSources { sources })),
                )
                .await?;
                let copy = AtSource::CopyHere(self.pause.try_into().unwrap_or_default());
                result = ends
                    .ask(&self.node_id, ends.source(copy))
                    .await
                    .map(|_| round_id.clone());
            }
            if result
                .as_ref()
                .err()
                .is_none_or(|status| status.code() == tonic::Code::ResourceExhausted)
            {
                break;
            }
        }
        result
    }
}
