//! The calls to the node of a project.

use skep_client::Client;
use skep_proto_internal::adoption::{
    AdoptionResult, AdoptionStep, adoption_step::Step, adoptions_client::AdoptionsClient,
};

use crate::{Error, retry::outlast};

/// A project on its node.
#[derive(Clone, Copy)]
pub(super) struct Remote<'a> {
    pub client: &'a Client,
    pub project: &'a str,
    pub node_id: &'a str,
}

impl Remote<'_> {
    pub async fn run(self, step: Step) -> Result<AdoptionResult, Error> {
        let request = &AdoptionStep {
            project: self.project.to_owned(),
            node_id: self.node_id.to_owned(),
            step: Some(step),
        };
        let call = |_| async move {
            AdoptionsClient::new(self.client.channel())
                .run_adoption_step(request.clone())
                .await
        };
        Ok(outlast(call).await?.into_inner())
    }
}
