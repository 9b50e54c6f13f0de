//! The managers' side of the overlay networks of native nodes.

use std::sync::Arc;

use skep_agent::executor::{Controller, Executor, Failure, TaskContext, null::NullExecutor};
use skep_model::overlay;
use skep_proto::{
    skep::{WatchTableRequest, overlays_client::OverlaysClient},
    v1::{NodeDescription, PortConfig, ServiceSpec, task_spec::Runtime},
};
use skep_security::ServerName;
use skep_tests::cluster::{Cluster, eventually, spec};
use tokio::sync::Mutex;
use tonic::{Code, transport::Channel};

/// Describes a native node and runs nothing.
#[derive(Debug)]
struct Native;

impl Executor for Native {
    fn describe(&self, description: &mut NodeDescription) {
        NullExecutor.describe(description);
        let mut plugins = description.engine.as_mut().unwrap().plugins.iter_mut();
        plugins.find(|it| it.name == "overlay").unwrap().name = overlay::PLUGIN.into();
    }

    fn controller(&self, context: TaskContext) -> Result<Box<dyn Controller>, Failure> {
        NullExecutor.controller(context)
    }
}

/// Connects to a manager as the worker.
fn client(cluster: &Cluster, manager: &str) -> OverlaysClient<Channel> {
    let addr = cluster.node(manager).advertise_addr().unwrap();
    let tls = cluster.node("worker-1").tls();
    OverlaysClient::new(tls.channel(addr, ServerName::Manager).unwrap())
}

fn web() -> ServiceSpec {
    let mut spec = spec("web", 1, &["serve"]);
    if let Some(Runtime::Container(container)) = &mut spec.task_mut().runtime {
        container.image = "nginx".into();
    }
    spec.endpoint.get_or_insert_default().ports = vec![PortConfig {
        target_port: 80,
        published_port: 22,
        ..Default::default()
    }];
    spec
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_serves_the_table_only_while_it_is_up_to_date() {
    let cluster = Cluster::with_executor(3, 1, Arc::new(Native)).await;
    let follower = cluster.follower().await;
    let watch = async || {
        client(&cluster, &follower)
            .watch_table(WatchTableRequest {})
            .await
    };
    let stream = Mutex::new(watch().await.unwrap().into_inner());
    let next = async || stream.lock().await.message().await;
    let first = next().await.unwrap().unwrap();
    assert!(first.complete && first.networks.is_empty());
    assert_eq!(
        (&*first.nodes[0].address, first.nodes[0].port),
        ("127.0.0.1", 4789)
    );
    let web = cluster.create_service(web()).await;
    eventually("a task that serves", async || {
        next()
            .await
            .unwrap()?
            .endpoints
            .into_iter()
            .find(|it| it.serving)
    })
    .await;

    for other in cluster.managers().iter().filter(|it| **it != follower) {
        cluster.cut(&follower, other);
    }
    assert_eq!(watch().await.unwrap_err().code(), Code::Unavailable);
    eventually("the end of the stream", async || next().await.err()).await;
    let mut control = cluster.control_of(&cluster.leader().await).await;
    let mut spec = web.spec().clone();
    spec.endpoint.as_mut().unwrap().ports[0].published_port = 23;
    spec.annotations_mut().name = "second".into();
    let request = skep_proto::v1::CreateServiceRequest { spec: Some(spec) };
    control.create_service(request).await.unwrap();
    eventually("the second service at the leader", async || {
        let mut leader = client(&cluster, &cluster.leader().await);
        let mut stream = leader.watch_table(WatchTableRequest {}).await.ok()?;
        (stream.get_mut().message().await.ok()??.services.len() == 2).then_some(())
    })
    .await;
    cluster.heal();
    let table = eventually("a table", async || {
        watch().await.ok()?.get_mut().message().await.ok()?
    })
    .await;
    assert_eq!((table.services.len(), table.nodes.len()), (2, 4));
    assert_eq!(table.networks[0].reserved_ports.len(), 3);
}
