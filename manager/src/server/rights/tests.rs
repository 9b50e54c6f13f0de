use std::{convert::Infallible, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http::Response;
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use skep_security::{Identity, Role};
use skep_store::testing::leading;
use tokio::{task::JoinHandle, time::timeout};
use tower::ServiceExt as _;

use super::*;
use crate::time;

const CLUSTER: &str = "c1";
const WATCH: &str = "/docker.swarmkit.v1.Watch/Watch";
const SESSION: &str = "/docker.swarmkit.v1.Dispatcher/Session";

/// A store with a manager `m1`, a manager `m2` and a worker `w1`.
struct World {
    store: Store,
    rights: Rights,
    enforcing: JoinHandle<()>,
}

impl Drop for World {
    fn drop(&mut self) {
        self.enforcing.abort();
        self.store.follow();
    }
}

impl World {
    async fn new() -> Self {
        let store = leading(|| time::now().into());
        let rights = Rights::new(store.clone(), CLUSTER);
        let enforcing = tokio::spawn(rights.enforce());
        let world = Self {
            store,
            rights,
            enforcing,
        };
        world
            .write(|tx| {
                tx.create(Cluster {
                    id: CLUSTER.to_owned(),
                    ..Default::default()
                })?;
                for (id, role) in [
                    ("m1", NodeRole::Manager),
                    ("m2", NodeRole::Manager),
                    ("w1", NodeRole::Worker),
                ] {
                    tx.create(Node {
                        id: id.to_owned(),
                        role: role.into(),
                        ..Default::default()
                    })?;
                }
                Ok(())
            })
            .await;
        world
    }

    async fn write(
        &self,
        write: impl FnOnce(&mut skep_store::Tx) -> Result<(), skep_store::Error>,
    ) {
        self.store.update(write).await.unwrap();
    }

    async fn demote(&self, node_id: &str) {
        self.write(|tx| {
            let mut node = Node::clone(tx.get::<Node>(node_id).unwrap());
            node.set_role(NodeRole::Worker);
            tx.update(node).map(drop)
        })
        .await;
    }

    async fn remove(&self, node_id: &str) {
        self.write(|tx| {
            let mut cluster = Cluster::clone(tx.get::<Cluster>(CLUSTER).unwrap());
            let removed = &mut cluster.blacklisted_certificates;
            removed.insert(node_id.to_owned(), Default::default());
            tx.update(cluster)?;
            tx.remove::<Node>(node_id).map(drop)
        })
        .await;
    }

    /// Opens a stream that never ends by itself.
    async fn open(&self, path: &'static str, node_id: &str, forwarded_by: Option<&str>) -> Body {
        let role = match node_id.starts_with('m') {
            true => Role::Manager,
            false => Role::Worker,
        };
        let mut request = Request::new(Body::empty());
        *request.uri_mut() = http::Uri::from_static(path);
        request.extensions_mut().insert(Caller {
            identity: Some(Identity {
                node_id: node_id.to_owned(),
                role,
                cluster_id: CLUSTER.to_owned(),
            }),
            remote_addr: String::new(),
            forwarded_by: forwarded_by.map(str::to_owned),
        });
        let endless = self.rights.layer(tower::service_fn(endless));
        let mut body = endless.oneshot(request).await.unwrap().into_body();
        let first = body.frame().await.unwrap().unwrap();
        assert_eq!(first.into_data().unwrap(), "hello");
        body
    }
}

async fn endless(_: Request<Body>) -> Result<Response<Body>, Infallible> {
    let hello = Ok::<_, Status>(Frame::data(Bytes::from_static(b"hello")));
    let frames = stream::iter([hello]).chain(stream::pending());
    Ok(Response::new(Body::new(StreamBody::new(frames))))
}

/// Waits for the end of a stream, and returns its code.
async fn end(mut body: Body) -> Code {
    let frame = timeout(Duration::from_secs(10), body.frame()).await;
    let last = frame.expect("the stream did not end").unwrap().unwrap();
    assert!(body.frame().await.is_none(), "no message follows the end");
    let trailers = last.into_trailers().unwrap();
    Status::from_header_map(&trailers).unwrap().code()
}

fn goes_on(body: &mut Body) -> bool {
    body.frame().now_or_never().is_none()
}

#[tokio::test]
async fn a_demotion_ends_what_only_managers_may_have() {
    let world = World::new().await;
    let watch = world.open(WATCH, "m2", None).await;
    let mut session = world.open(SESSION, "m2", None).await;
    let mut others = world.open(WATCH, "m1", None).await;
    let through_it = world.open(SESSION, "w1", Some("m2")).await;
    world.demote("m2").await;
    assert_eq!(end(watch).await, Code::PermissionDenied);
    // `m2` forwards this stream. The code makes the calling agent connect to another manager.
    assert_eq!(end(through_it).await, Code::Unavailable);
    assert!(goes_on(&mut session) && goes_on(&mut others));
    drop((session, others));
    assert!(world.rights.inner.streams.is_empty());
}

#[tokio::test]
async fn a_removal_ends_all_streams_of_a_node() {
    let world = World::new().await;
    let direct = world.open(SESSION, "w1", None).await;
    let forwarded = world.open(SESSION, "w1", Some("m2")).await;
    let mut others = world.open(SESSION, "m1", None).await;
    world.remove("w1").await;
    assert_eq!(end(direct).await, Code::PermissionDenied);
    assert_eq!(end(forwarded).await, Code::PermissionDenied);
    assert!(goes_on(&mut others));
    let raft = world.open("/skep.v1.RaftStream/Messages", "m1", None).await;
    world.remove("m1").await;
    // This code makes the manager of the removed node stop.
    assert_eq!(end(raft).await, Code::NotFound);
}
