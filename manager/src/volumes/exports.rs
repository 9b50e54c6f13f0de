//! The service `Exports`.

use std::{future::ready, sync::Arc, time::Duration};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use skep_model::{
    cluster_image,
    reason::after_removal,
    volume::{
        check_name,
        directory::{as_volume_name, is_directory},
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
        FindBlobsCall, NoArguments, RoundSources, StandbyPoint, TransferBlobCall,
        exports_server::Exports, node_call::Call, source_call::Step as AtSource,
        standby_call::Step as AtStandby,
    },
    v1::Service,
};
use skep_proto_internal::inventory::{ExportPause, ExportVolumesRequest, ExportVolumesResponse};
use skep_store::By;
use tokio::{sync::mpsc, time::timeout};
use tonic::{Request, Response, Status, async_trait};

use super::{
    restoring::check_node,
    standbys::{Ends, pipe, points},
};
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
        let answers = export.start().map_ok(|answer| ExportFrozenVolumesResponse {
            name: answer.name,
            chunk: answer.chunk,
        });
        Ok(Response::new(answers.boxed()))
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

/// Returns the archives of exactly the volumes and directories that a request names.
pub(super) fn start(
    term: Arc<Term>,
    request: ExportVolumesRequest,
) -> Result<Messages<ExportVolumesResponse>, Status> {
    let ExportVolumesRequest {
        names,
        pause,
        standby_id,
    } = request;
    if !standby_id.is_empty() {
        return Ok(apart(|out| async move {
            let point = points::hold_newest(&term, &standby_id).await?;
            let ends = Ends {
                term: &term,
                standby_id: &standby_id,
                round_id: &point.id,
            };
            send_all(&ends, &point.node_id, &names, None, &out).await
        }));
    }
    let first = names.first().map_or("", String::as_str);
    let mut export = Export::of_group(term, first, "", pause)?;
    if names.iter().any(|name| is_directory(name)) {
        check_node(&export.term, &export.node_id)?;
    }
    // The volumes of a removed service belong together too, although no task shows that.
    export.names = names;
    export.names.sort();
    export.names.dedup();
    Ok(export.start())
}

/// Sends the archives of the recovery point that `ends` names.
async fn send_all(
    ends: &Ends<'_>,
    node_id: &str,
    names: &[String],
    pause: Option<ExportPause>,
    out: &mpsc::Sender<ExportVolumesResponse>,
) -> Result<(), Status> {
    for name in names {
        let export = |id| ends.standby(AtStandby::Export(pipe(&as_volume_name(name), id)));
        let mut first = Some((name.clone(), pause));
        let wrap = |chunk: CheckpointChunk| {
            let (name, pause) = first.take().unwrap_or_default();
            let chunk = Some(chunk);
            ExportVolumesResponse { name, chunk, pause }
        };
        forward(ends.term, node_id, export, out, wrap).await?;
    }
    Ok(())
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
        let mut export = Self::of_group(term, &request.name, &request.node_id, request.pause)?;
        export
            .names
            .retain(|name| !is_directory(name) && (request.together || *name == request.name));
        Ok(export)
    }

    /// Plans the export of all volumes and directories that belong with one copy.
    fn of_group(
        term: Arc<Term>,
        name: &str,
        node_id: &str,
        pause: Option<skep_proto::Duration>,
    ) -> Result<Self, Status> {
        let snapshot = term.store.snapshot();
        let users = Users::of(&snapshot);
        let copy = users
            .find(name, node_id)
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
        let asked = pause.map(|pause| pause.try_into().unwrap_or_default());
        let pause = asked.or(labelled).unwrap_or(DEFAULT_PAUSE);
        check_pause(pause).map_err(|why| Status::invalid_argument(format!("the pause: {why}")))?;
        let Group { names, node_id, .. } = group;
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

    fn start(self) -> Messages<ExportVolumesResponse> {
        apart(|out| async move {
            let result = self.run(&out).await;
            self.remove().await;
            result
        })
    }

    async fn run(&self, out: &mpsc::Sender<ExportVolumesResponse>) -> Result<(), Status> {
        let point = tokio::select! {
            copied = self.copy() => copied?,
            () = out.closed() => return Ok(()),
        };
        let pause = ExportPause {
            taken: point.pause,
            limit: self.pause.try_into().ok(),
        };
        send_all(
            &self.ends(&point.id),
            &self.node_id,
            &self.names,
            Some(pause),
            out,
        )
        .await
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

    /// Makes the temporary standby, and returns its point.
    pub async fn copy(&self) -> Result<StandbyPoint, Status> {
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
                    .map(|seen| StandbyPoint {
                        id: round_id.clone(),
                        ..seen.answer.point.unwrap_or_default()
                    });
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
