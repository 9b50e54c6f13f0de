//! Users with keys: their connections, their roles, and what keeps their stacks apart.

mod keys;
mod neighbours;
mod roles;

use skep_client::Client;
use skep_model::labels::STACK;
use skep_proto::v1::{
    Annotations, ContainerSpec, CreateServiceRequest, Service, ServiceSpec, task_spec::Runtime,
};
use skep_tests::{cluster::Cluster, users::Port};
use tonic::Status;

/// Starts two managers, and opens the port of the follower. The calls of users are then forwarded.
async fn start() -> (Cluster, Port) {
    let cluster = Cluster::at(&["127.0.0.2".to_owned(), "127.0.0.3".to_owned()]).await;
    let port = Port::open(&cluster, &cluster.follower().await).await;
    (cluster, port)
}

fn named(stack: &str, name: &str) -> Annotations {
    Annotations {
        name: format!("{stack}_{name}"),
        labels: [(STACK.to_owned(), stack.to_owned())].into(),
        ..Default::default()
    }
}

fn container(spec: &mut ServiceSpec) -> &mut ContainerSpec {
    match &mut spec.task_mut().runtime {
        Some(Runtime::Container(container)) => container,
        other => panic!("{other:?}"),
    }
}

fn spec(stack: &str, name: &str, change: impl FnOnce(&mut ServiceSpec)) -> ServiceSpec {
    let mut spec = skep_tests::cluster::spec(name, 1, &[]);
    spec.annotations = Some(named(stack, name));
    container(&mut spec).image = "nginx".to_owned();
    change(&mut spec);
    spec
}

async fn create(client: &Client, spec: ServiceSpec) -> Result<Service, Status> {
    let created = client
        .control()
        .create_service(CreateServiceRequest { spec: Some(spec) })
        .await?;
    Ok(created.into_inner().service.unwrap())
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, impl ToString>, reason: &str) {
    let text = result.map_err(|error| error.to_string()).unwrap_err();
    assert!(text.contains(reason), "{reason}: {text}");
}
