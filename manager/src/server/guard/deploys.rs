//! The calls with which a deploy prepares: stored variables, preflight checks, and the search for a Compose project.

use skep_model::rights::Level;
use skep_proto_internal::{
    adoption::{
        AdoptionJournal, ComposeContainer, ComposeProject, FindProjectRequest, FindProjectResponse,
        adoptions_client::AdoptionsClient,
    },
    preflight::{CheckServiceRequest, CheckServiceResponse, preflight_client::PreflightClient},
    variables::{ChangeVariablesRequest, ListVariablesRequest},
};
use tonic::Status;

use super::Guard;

impl Guard {
    pub(super) fn check_variable_list(&self, request: &ListVariablesRequest) -> Result<(), Status> {
        let level = if request.with_values {
            Level::Deployer
        } else {
            Level::Viewer
        };
        self.require(level, Some(&request.stack))
    }

    pub(super) fn check_variable_change(
        &self,
        request: &ChangeVariablesRequest,
    ) -> Result<(), Status> {
        let level = if request.purge {
            Level::Admin
        } else {
            Level::Deployer
        };
        self.require(level, Some(&request.stack))
    }

    /// A node checks only a spec that the caller could deploy.
    pub(super) async fn check_service(
        &self,
        mut request: CheckServiceRequest,
    ) -> Result<CheckServiceResponse, Status> {
        let spec = request.spec.get_or_insert_default();
        let facts = self.facts(&self.claim(spec.annotations_mut())?).await?;
        skep_model::preflight::drop_references(spec);
        let stored = facts.service(&spec.annotations().name);
        facts.check_rights(spec).map_err(super::denied)?;
        facts.restore_login(spec, stored);
        let pinned = facts.pin_image(spec, stored.map(|service| service.spec()));
        pinned.map_err(super::denied)?;
        let mut client = PreflightClient::new(self.inner.clone());
        Ok(client.check_service(request).await?.into_inner())
    }

    /// The variables and paths of a project are its server's, and not yet those of the stack.
    pub(super) async fn find_project(
        &self,
        request: FindProjectRequest,
    ) -> Result<FindProjectResponse, Status> {
        self.require(Level::Deployer, Some(&request.name))?;
        let mut client =
            AdoptionsClient::new(self.inner.clone()).max_decoding_message_size(usize::MAX);
        let mut found = client.find_project(request).await?.into_inner();
        found.projects = found.projects.into_iter().map(outline).collect();
        Ok(found)
    }
}

fn outline(project: ComposeProject) -> ComposeProject {
    let containers = project
        .containers
        .into_iter()
        .map(|container| ComposeContainer {
            name: container.name,
            is_running: container.is_running,
            ..Default::default()
        });
    ComposeProject {
        node_id: project.node_id,
        containers: containers.collect(),
        journal: project.journal.map(|journal| AdoptionJournal {
            phase: journal.phase,
            ..Default::default()
        }),
        ..Default::default()
    }
}
