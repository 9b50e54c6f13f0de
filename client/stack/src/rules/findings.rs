//! Asks the nodes.

use std::time::Duration;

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
use crate::{Error, State};

/// The number of questions that are open at a time.
const PARALLEL: usize = 8;

/// The time for which a node is asked again. It needs a moment to connect after an election or a restart.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(8);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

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

async fn search(client: &Client, names: Vec<String>) -> Result<Account, Error> {
    if names.is_empty() {
        return Ok(Account::default());
    }
    let deadline = Instant::now() + RECONNECT_TIMEOUT;
    loop {
        let found = inventory::read(client, names.clone(), InventoryDepth::Search).await?;
        if found
            .nodes
            .iter()
            .all(|node| node.state() != inventory_node::State::Unreachable)
            || Instant::now() >= deadline
        {
            return Ok(Account(found));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Finds out which imported volumes have changed in their Docker engines. That takes as long as the volumes need.
async fn compare_imports(client: &Client, account: &mut Account) -> Result<(), Error> {
    let names = imported(account);
    if names.is_empty() {
        return Ok(());
    }
    let compared = inventory::read(client, names, InventoryDepth::Compare).await?;
    add_comparison(account, &Account(compared))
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
        self.account = search(client, Vec::from_iter(questions.places)).await?;
        compare_imports(client, &mut self.account).await?;
        let uploads = stream::iter(questions.uploads).map(|mut request| async move {
            request.overwrite &= is_final;
            let volume = request.volume.clone();
            match deploys().compare_upload(request).await {
                // A volume has its record before a task creates it.
                Err(status) if status.code() == Code::NotFound => (volume, Ok(Default::default())),
                answer => (volume, or_reason(answer)),
            }
        });
        self.uploads = uploads.buffer_unordered(PARALLEL).collect().await;
        Ok(())
    }
}
