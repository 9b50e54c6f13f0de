//! Asks the nodes.

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use skep_client::Client;
use skep_compose::Stack;
use skep_proto::skep::{ListLocalVolumesRequest, deploys_client::DeploysClient};
use tonic::{Response, Status};

use super::{
    answers::{Findings, Questions},
    domains, images, storage, uploads,
    wanted::Wishes,
};
use crate::{Error, State};

/// The number of questions that are open at a time.
const PARALLEL: usize = 8;

impl Questions {
    /// Returns what [`complete`](super::complete) must know about a stack.
    pub fn of(state: &State, stack: &Stack, wishes: &Wishes) -> Self {
        Self {
            images: images::questions(state, stack, wishes, |spec| {
                domains::needs_image(state, spec)
            }),
            places: storage::questions(state, stack),
            uploads: uploads::questions(state, stack, wishes),
        }
    }
}

fn or_reason<T>(answer: Result<Response<T>, Status>) -> Result<T, String> {
    answer
        .map(Response::into_inner)
        .map_err(|status| status.message().to_owned())
}

impl Findings {
    /// Asks the nodes. With `is_final`, the deploy follows, so the next tasks may replace the files that the user has asked
    /// to overwrite.
    ///
    /// # Errors
    /// Fails if the managers cannot be reached.
    pub async fn ask(
        &mut self,
        client: &Client,
        mut questions: Questions,
        is_final: bool,
    ) -> Result<(), Error> {
        let deploys = || DeploysClient::new(client.channel());
        questions
            .images
            .retain(|reference, _| !self.images.contains_key(reference));
        let images = stream::iter(questions.images).map(|(reference, request)| async move {
            (
                reference,
                or_reason(deploys().describe_image(request).await),
            )
        });
        self.images
            .extend(images.buffer_unordered(PARALLEL).collect::<Vec<_>>().await);
        let places = stream::iter(questions.places).map(|name| async move {
            let request = ListLocalVolumesRequest {
                name: name.clone(),
                ..Default::default()
            };
            let found = client.local_volumes().list_local_volumes(request).await?;
            Ok::<_, Status>((name, found.into_inner().volumes))
        });
        self.places = places.buffer_unordered(PARALLEL).try_collect().await?;
        let uploads = stream::iter(questions.uploads).map(|mut request| async move {
            request.overwrite &= is_final;
            (
                request.volume.clone(),
                or_reason(deploys().compare_upload(request).await),
            )
        });
        self.uploads = uploads.buffer_unordered(PARALLEL).collect().await;
        Ok(())
    }
}
