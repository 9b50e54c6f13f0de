//! Pushes of images while a new leader waits for its nodes.

use skep_proto::skep::{
    Blob, CallAnswer, ClusterImage, CreateImageRequest, ListenCallsRequest, PlanImageRequest,
    images_server::Images as _,
};
use skep_proto_internal::reply::NodeCalls as _;
use tonic::{Request, Status};

use super::*;
use crate::{dispatcher::testing::from, node_commands::CallService, volumes};

async fn set(world: &World, name: &str, state: node_status::State) {
    let change = |node: &mut skep_proto::v1::Node| {
        node.status_mut().set_state(state);
        let engine = node.description.as_mut().unwrap().engine.as_mut().unwrap();
        let abilities = (executor::ABILITIES.to_owned(), "cluster-images".to_owned());
        engine.labels.extend([abilities]);
    };
    world.change_node(name, change).await;
}

fn image() -> ClusterImage {
    ClusterImage {
        blobs: vec![Blob {
            digest: format!("sha256:{}", "a".repeat(64)),
            size: 1,
        }],
        names: vec!["app:1".to_owned()],
        ..Default::default()
    }
}

/// Ends a push to the node `n1`, which has all blobs.
async fn create(world: &World, image: ClusterImage) -> Result<ClusterImage, Status> {
    let (broker, node_id) = (&world.broker, id("n1"));
    let service = CallService {
        broker: broker.clone(),
        greet: volumes::greet,
    };
    let calls = service.listen_calls(from(&node_id, ListenCallsRequest::default()));
    let mut calls = calls.await?.into_inner();
    let answer = async {
        let answer = CallAnswer {
            id: next(&mut calls).await.id,
            ..Default::default()
        };
        service
            .answer_call(from(&node_id, answer.into()))
            .await
            .unwrap();
    };
    let request = Request::new(CreateImageRequest {
        image: Some(image),
        node_id: node_id.clone(),
    });
    let (created, ()) = tokio::join!(broker.create_image(request), answer);
    Ok(created?.into_inner())
}

#[tokio::test]
async fn a_push_may_be_repeated_until_the_nodes_are_known_to_be_down() {
    let world = World::new().await;
    for (state, code) in [
        (node_status::State::Unknown, Code::Unavailable),
        (node_status::State::Down, Code::FailedPrecondition),
    ] {
        set(&world, "n1", state).await;
        let image = Some(image());
        let plan = world
            .broker
            .plan_image(Request::new(PlanImageRequest { image }));
        assert_eq!(plan.await.unwrap_err().code(), code, "{state:?}");
    }
}

#[tokio::test]
async fn one_copy_is_not_enough_until_the_other_node_is_known_to_be_down() {
    let world = World::new().await;
    set(&world, "n1", node_status::State::Ready).await;
    set(&world, "n2", node_status::State::Unknown).await;
    assert_eq!(
        create(&world, image()).await.unwrap_err().code(),
        Code::Unavailable
    );
    set(&world, "n2", node_status::State::Down).await;
    assert_eq!(create(&world, image()).await.unwrap().node_ids, [id("n1")]);
}

#[tokio::test]
async fn only_a_recorded_image_can_be_pushed_without_a_name() {
    let world = World::new().await;
    set(&world, "n1", node_status::State::Ready).await;
    let (mut nameless, mut newer) = (image(), image());
    nameless.names.clear();
    newer.blobs[0].digest = format!("sha256:{}", "b".repeat(64));
    let request = Request::new(PlanImageRequest {
        image: Some(nameless.clone()),
    });
    let refused = world.broker.plan_image(request).await.unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument);

    create(&world, image()).await.unwrap();
    create(&world, newer).await.unwrap();
    let restored = create(&world, nameless).await.unwrap();
    assert_eq!(restored.node_ids, [id("n1")]);
}
