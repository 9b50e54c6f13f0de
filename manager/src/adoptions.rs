//! The service `Adoptions`. The nodes keep all state of an adoption, so the leader only passes calls on.

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream};
use prost::Message as _;
use skep_model::{features::ADOPTION, rights::is_stack};
use skep_proto::{
    skep::node_call::Call,
    v1::{Node, node_status::State},
};
use skep_proto_internal::adoption::{
    AdoptionResult, AdoptionStep, FindProjectRequest, FindProjectResponse, adoption_step::Step,
    adoptions_server::Adoptions,
};
use tokio::time::timeout;
use tonic::{Request, Response, Status, async_trait};

use crate::node_commands::{CommandBroker, PARALLEL, Term};

/// The time in which a node must list the containers of a project.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(15);

async fn run(term: &Arc<Term>, step: AdoptionStep) -> Result<AdoptionResult, Status> {
    if !is_stack(&step.project) {
        return Err(Status::invalid_argument(
            "the name of the project is not valid",
        ));
    }
    let call = Call::AdoptionStep(step.encode_to_vec().into());
    let mut result: AdoptionResult = term.ask(&step.node_id, call).await?;
    if let Some(project) = &mut result.project {
        project.node_id = step.node_id;
    }
    Ok(result)
}

#[async_trait]
impl Adoptions for CommandBroker {
    async fn find_project(
        &self,
        request: Request<FindProjectRequest>,
    ) -> Result<Response<FindProjectResponse>, Status> {
        let (term, name) = (self.term()?, request.into_inner().name);
        let steps = Vec::from_iter(
            term.store
                .snapshot()
                .all::<Node>()
                .filter(|node| ADOPTION.is_on(node) && node.status().state() != State::Down)
                .map(|node| AdoptionStep {
                    project: name.clone(),
                    node_id: node.id.clone(),
                    step: Some(Step::Find(true)),
                }),
        );
        let term = &term;
        let searches = stream::iter(steps).map(|step| async move {
            (
                step.node_id.clone(),
                timeout(SEARCH_TIMEOUT, run(term, step)).await,
            )
        });
        let (mut answers, mut found) =
            (searches.buffered(PARALLEL), FindProjectResponse::default());
        while let Some((node_id, answer)) = answers.next().await {
            match answer
                .unwrap_or_else(|_| Err(Status::deadline_exceeded("it has not answered in time")))
            {
                Ok(result) => found.projects.extend(result.project),
                Err(status) => {
                    _ = found
                        .silent_nodes
                        .insert(node_id, status.message().to_owned())
                }
            }
        }
        Ok(Response::new(found))
    }

    async fn run_adoption_step(
        &self,
        request: Request<AdoptionStep>,
    ) -> Result<Response<AdoptionResult>, Status> {
        Ok(Response::new(
            run(&self.term()?, request.into_inner()).await?,
        ))
    }
}
