//! Asks the nodes.

use futures_util::{StreamExt as _, stream};
use skep_client::{Client, inventory};
use skep_compose::Stack;
use skep_model::volume::account::Account;
use skep_proto::skep::deploys_client::DeploysClient;
use skep_proto_internal::inventory::{InventoryDepth, inventory_node};
use tokio::time::{Instant, sleep};
use tonic::{Code, Response, Status};

use super::{
    answers::{Findings, Questions},
    domains, images,
    imports::{add_comparison, imported},
    storage, uploads,
    wanted::Wishes,
};
use crate::{
    Error, State,
    planner::Purpose,
    retry::{PAUSE, RECONNECT_TIMEOUT, outlast, outlast_for},
};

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

/// Asks a node through the leader. An error is the reason why there is no answer.
async fn ask_node<T, F: Future<Output = Result<Response<T>, Status>>>(
    mut call: impl FnMut() -> F,
) -> Result<T, String> {
    let answer = outlast_for(RECONNECT_TIMEOUT, |_| call()).await;
    answer
        .map(Response::into_inner)
        .map_err(|error| error.to_string())
}

async fn search(client: &Client, names: Vec<String>) -> Result<Account, Error> {
    if names.is_empty() {
        return Ok(Account::default());
    }
    let deadline = Instant::now() + RECONNECT_TIMEOUT;
    loop {
        let found =
            outlast(|_| inventory::read(client, names.clone(), InventoryDepth::Search)).await?;
        if found
            .nodes
            .iter()
            .all(|node| node.state() != inventory_node::State::Unreachable)
            || Instant::now() >= deadline
        {
            return Ok(Account(found));
        }
        sleep(PAUSE).await;
    }
}

/// Finds out which imported volumes have changed in their Docker engines. That takes as long as the volumes need.
async fn compare_imports(client: &Client, account: &mut Account) -> Result<(), Error> {
    let names = imported(account);
    if names.is_empty() {
        return Ok(());
    }
    let compared =
        outlast(|_| inventory::read(client, names.clone(), InventoryDepth::Compare)).await?;
    add_comparison(account, &Account(compared))
}

impl Findings {
    /// Asks the nodes. If the deploy follows, the next tasks may replace the files that the user has asked
    /// to overwrite.
    ///
    /// # Errors
    /// Fails if the managers cannot be reached.
    pub async fn ask(
        &mut self,
        client: &Client,
        mut questions: Questions,
        purpose: Purpose,
    ) -> Result<(), Error> {
        let deploys = || DeploysClient::new(client.channel());
        questions
            .images
            .retain(|reference, _| !self.images.contains_key(reference));
        let images = stream::iter(questions.images).map(|(reference, request)| async move {
            let request = &request;
            (
                reference,
                ask_node(|| async move { deploys().describe_image(request.clone()).await }).await,
            )
        });
        let (images, account) = tokio::join!(
            images.buffer_unordered(PARALLEL).collect::<Vec<_>>(),
            search(client, Vec::from_iter(questions.places)),
        );
        self.images.extend(images);
        self.account = account?;
        compare_imports(client, &mut self.account).await?;
        let uploads = stream::iter(questions.uploads).map(|mut request| async move {
            request.overwrite &= purpose == Purpose::Apply;
            let request = &request;
            let compare = || async move {
                match deploys().compare_upload(request.clone()).await {
                    // A volume has its record before a task creates it.
                    Err(status) if status.code() == Code::NotFound => {
                        Ok(Response::new(Default::default()))
                    }
                    answer => answer,
                }
            };
            (request.volume.clone(), ask_node(compare).await)
        });
        self.uploads = uploads.buffer_unordered(PARALLEL).collect().await;
        Ok(())
    }
}
