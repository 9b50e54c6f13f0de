//! `swarmctl volume move`.

use clap::{Args, builder::NonEmptyStringValueParser};
use skep_client::{Client, lookup, quorum::Waiver};
use skep_model::quorum::IGNORE_KEY;
use skep_proto::skep::{CheckpointResult, MoveLocalVolumeRequest};

use super::local::node_id;
use crate::{
    Error,
    commands::{
        Session,
        members::QuorumFlag,
        task::checkpoint::{OutputFlags, after},
    },
    output::node_name,
    progress::Steps,
};

const AFTER_FAILURE: &str = "No data is lost. To see where the volume is now: swarmctl volume ls";

/// Moves a volume to another node, together with the other volumes of its tasks.
///
/// The tasks run while most of the data is copied. They stop for the last changes, and start on the new node. If
/// anything fails before that, they start on the old one. The old copy stays until `volume prune`.
#[derive(Debug, Args)]
pub(crate) struct Move {
    /// The new node. By default, the scheduler chooses one
    #[arg(long, value_name = "NODE", value_parser = NonEmptyStringValueParser::new())]
    to: Option<String>,
    /// The old node, if several have a copy of their own
    #[arg(long, value_name = "NODE", value_parser = NonEmptyStringValueParser::new())]
    from: Option<String>,
    #[command(flatten)]
    output: OutputFlags,
    #[command(flatten)]
    quorum: QuorumFlag,
    /// Name of the volume
    #[arg(value_name = "VOLUME")]
    name: String,
}

/// The result of a move.
pub(crate) struct Moved {
    pub names: Vec<String>,
    pub result: CheckpointResult,
    /// A sentence about it.
    pub text: String,
}

impl Move {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let client = session.connect().await?;
        let request = MoveLocalVolumeRequest {
            to_node_id: node_id(&client, self.to.as_deref()).await?,
            from_node_id: node_id(&client, self.from.as_deref()).await?,
            name: self.name,
        };
        let waiver = self.quorum.read(&client).await?;
        let moved = move_volume(session, &client, request, &waiver, self.output.quiet).await?;
        session.print_result(&moved.result, &moved.text)?;
        let note = "The old copy stays until: swarmctl volume prune".to_owned();
        session.print_note((session.is_for_people() && !self.output.quiet).then_some(note))
    }
}

/// Moves a volume and shows the progress. Ending the program cancels the move.
pub(crate) async fn move_volume(
    session: &mut Session<'_>,
    client: &Client,
    request: MoveLocalVolumeRequest,
    waiver: &Waiver,
    is_quiet: bool,
) -> Result<Moved, Error> {
    let mut request = tonic::Request::new(request);
    if waiver.is_given {
        request.metadata_mut().insert(IGNORE_KEY, 1.into());
    }
    let mut answers = client
        .local_volumes()
        .move_local_volume(request)
        .await?
        .into_inner();
    let mut steps = Steps::new(session.io, is_quiet);
    loop {
        let answer = match answers.message().await {
            Ok(answer) => answer.ok_or_else(|| Error::answer("no result"))?,
            Err(status) => {
                drop(steps);
                session.print_note(Some(AFTER_FAILURE.to_owned()))?;
                return Err(status.into());
            }
        };
        let (progress, names) = (answer.progress.unwrap_or_default(), answer.names);
        steps.show(session.io, &progress)?;
        if let Some(result) = progress.result {
            let node = lookup::node(client, &result.node_id).await;
            let node = node
                .as_ref()
                .map_or_else(|_| result.node_id.clone(), node_name);
            let text = format!(
                "{} moved to {node}{}",
                names.join(", "),
                after(result.pause)
            );
            return Ok(Moved {
                names,
                result,
                text,
            });
        }
    }
}
