//! Replaces lost copies of images, and frees the space of those that nothing needs.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, SystemTime},
};

use futures_util::{StreamExt as _, stream};
use skep_model::cluster_image::id;
use skep_orchestrator::{
    image_copies,
    images::{self, COPIES},
};
use skep_proto::{Timestamp, skep::ClusterImage};
use skep_store::Snapshot;
use tokio::time::{Instant, sleep};
use tonic::Status;
use tracing::{info, warn};

use super::{PUSH_TIME, Transfers, copies};
use crate::{
    commit::commit_if_needed,
    node_commands::{PARALLEL, Term},
};

/// The pause between two looks at the records.
const LOOK: Duration = Duration::from_secs(2);
/// The time between two questions to a node whose images and session have not changed, and between two failed repairs.
const REPEAT: Duration = Duration::from_secs(60);

/// The last question to each node: its time, the session of the node, and the IDs of the images.
type Asked = HashMap<String, (Instant, Option<String>, Vec<String>)>;

/// Returns the pushed images, and the copies of images from registries.
fn stored(snapshot: &Snapshot) -> Vec<ClusterImage> {
    let copies = image_copies::all(snapshot)
        .into_iter()
        .filter_map(|copy| copy.image);
    images::all(snapshot).into_iter().chain(copies).collect()
}

async fn set_holder(
    term: &Term,
    image: &ClusterImage,
    node_id: &str,
    has_it: bool,
) -> Result<(), Status> {
    commit_if_needed(&term.store, |snapshot| {
        images::set_holder(snapshot, image, node_id, has_it)
    })
    .await?;
    commit_if_needed(&term.store, |snapshot| {
        Ok(image_copies::set_holder(snapshot, image, node_id, has_it))
    })
    .await
}

async fn tidy(term: &Term) -> Result<(), Status> {
    let now = Timestamp::from(SystemTime::now()).seconds;
    commit_if_needed(&term.store, |snapshot| images::tidy(snapshot, now)).await?;
    commit_if_needed(&term.store, |snapshot| Ok(image_copies::tidy(snapshot))).await
}

/// Runs until the term ends.
pub(super) async fn keep_blobs(term: &Arc<Term>) {
    let (mut asked, mut failed) = (Asked::new(), HashMap::<String, Instant>::new());
    while term.run(sleep(LOOK)).await.is_ok() {
        if !images::are_known(&term.store.snapshot()) {
            continue;
        }
        check_nodes(term, &mut asked).await;
        if let Err(status) = tidy(term).await {
            warn!(error = status.message(), "cannot forget unused images");
        }
        failed.retain(|_, it| it.elapsed() < REPEAT);
        for image in stored(&term.store.snapshot()) {
            if !failed.contains_key(id(&image))
                && let Err(status) = repair(term, &image).await
            {
                warn!(
                    image = id(&image),
                    error = status.message(),
                    "cannot replace a lost copy of an image"
                );
                failed.insert(id(&image).to_owned(), Instant::now());
            }
        }
    }
}

async fn repair(term: &Arc<Term>, image: &ClusterImage) -> Result<(), Status> {
    // Without a holder, a node that has run the image may still have all of it.
    if images::holders(&term.store.snapshot(), image).len() < COPIES
        && let Some(node_id) = copies::spread(term, image).await?
    {
        set_holder(term, image, &node_id, true).await?;
        info!(
            image = id(image),
            node_id, "stored another copy of an image"
        );
    }
    Ok(())
}

/// Tells the nodes which blobs they must keep, and strikes those that have lost some from the records.
async fn check_nodes(term: &Arc<Term>, asked: &mut Asked) {
    let snapshot = term.store.snapshot();
    let all = stored(&snapshot);
    let pushed: Vec<_> = {
        let mut state = term.state.lock();
        let pushes = &mut state.part::<Transfers>().pushes;
        pushes.retain(|_, push| push.began.elapsed() < PUSH_TIME);
        pushes
            .values()
            .flat_map(|push| push.blobs.clone())
            .collect()
    };
    asked.retain(|_, it| it.0.elapsed() < REPEAT);
    let mut checks = Vec::new();
    for node_id in images::candidates(&snapshot, &ClusterImage::default()) {
        let kept = images::kept(&snapshot, &all, &node_id);
        let ids: Vec<_> = kept.iter().map(|it| id(it).to_owned()).collect();
        let session = term.session(&node_id);
        if session.is_some()
            && asked
                .get(&node_id)
                .is_none_or(|it| it.1 != session || it.2 != ids)
        {
            asked.insert(node_id.clone(), (Instant::now(), session, ids));
            checks.push(check_node(term, node_id, kept, &pushed));
        }
    }
    let mut results = stream::iter(checks).buffer_unordered(PARALLEL);
    while let Some(result) = results.next().await {
        if let Err(status) = result {
            warn!(
                error = status.message(),
                "cannot check the images of a node"
            );
        }
    }
}

async fn check_node(
    term: &Arc<Term>,
    node_id: String,
    kept: Vec<&ClusterImage>,
    pushed: &[skep_proto::skep::Blob],
) -> Result<(), Status> {
    let mut blobs = pushed.to_vec();
    for image in &kept {
        blobs.extend_from_slice(&image.blobs);
    }
    let missing = copies::missing(term, &node_id, blobs, true).await?;
    for image in kept {
        if image.node_ids.contains(&node_id) && image.blobs.iter().any(|it| missing.contains(it)) {
            warn!(
                image = id(image),
                node_id, "a node has lost a part of an image"
            );
            set_holder(term, image, &node_id, false).await?;
        }
    }
    Ok(())
}
