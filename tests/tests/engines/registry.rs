//! Images from a registry with a password.

use skep_proto::v1::{ContainerSpec, Placement, Service, Task, TaskState};
use skep_tests::{
    cluster::eventually,
    engines::{Engine, Registry},
};

use crate::fixture::{Fixture, container};

/// The registry uses the IP address for this manager number. No such manager runs.
const REGISTRY: u8 = 9;

/// Creates a service with one task on a host. The task pulls `image` with these credentials.
async fn service(fixture: &Fixture, name: &str, host: &str, image: &str, auth: &str) -> Service {
    fixture
        .sleepers(name, 1, |spec| {
            let ContainerSpec {
                image: of_task,
                pull_options,
                ..
            } = container(spec);
            *of_task = image.to_owned();
            pull_options.get_or_insert_default().registry_auth = auth.to_owned();
            spec.task_mut().placement = Some(Placement {
                constraints: vec![format!("node.hostname=={host}")],
                ..Default::default()
            });
        })
        .await
}

async fn runs(fixture: &Fixture, service: &Service) -> Task {
    fixture.cluster.running(&service.id, 1).await.remove(0)
}

/// Waits until a task was rejected, and removes the service. Returns the reason.
async fn refused(fixture: &Fixture, service: &Service) -> String {
    let why = eventually("a task that is rejected", async || {
        let tasks = fixture.cluster.tasks(&service.id).await.ok()?;
        let mut refused = tasks.iter().map(Task::status);
        let refused = refused.find(|status| status.state() == TaskState::Rejected)?;
        Some(refused.err.clone())
    })
    .await;
    fixture.cluster.scale(&service.id, 0).await;
    why
}

fn env(engine: &Engine, task: &Task) -> String {
    let name = format!("{}.1.{}", task.service_annotations().name, task.id);
    engine.inspect(&name, "{{.Config.Env}}").unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn r50_credentials_reach_the_registry_and_local_images_need_none() {
    let Some(mut fixture) = Fixture::start().await else {
        return;
    };
    let registry = Registry::serve(&fixture.lab.manager_ip(REGISTRY)).await;
    let layer = fixture.lab.layer();
    let first = registry.push("hive/web", "1", &layer, &["COLOUR=amber"]);
    let tag = registry.image("hive/web:1");
    let (auth, wrong) = (registry.auth(), registry.auth_with("wax"));
    let driven = fixture.drive().await;
    let stock = fixture.engines.iter().map(|engine| (engine.name(), engine));
    for (host, engine) in stock.chain([("worker-1", &driven)]) {
        let ours = host == "worker-1";
        let name = |name: &str| format!("{name}-{host}");

        // No engine has the image yet, and the registry refuses wrong credentials.
        for (kind, auth) in [("wrong", wrong.as_str()), ("none", "")] {
            let service = service(&fixture, &name(kind), host, &tag, auth).await;
            let why = refused(&fixture, &service).await;
            // Stock engines of these versions do not report the reason.
            let expected = if ours { "auth" } else { "No such image" };
            assert!(why.contains(expected), "{host}, {kind} credentials: {why}");
            assert!(!(ours && why.contains("No such image")), "{why}");
        }
        assert!(registry.requested().is_empty());

        let good = service(&fixture, &name("good"), host, &tag, &auth).await;
        let task = runs(&fixture, &good).await;
        assert!(env(engine, &task).contains("COLOUR=amber"));
        assert!(registry.requested().contains(&"hive/web/1".to_owned()));

        // A local image is used even if the registry refuses the credentials.
        let again = service(&fixture, &name("again"), host, &tag, &wrong).await;
        runs(&fixture, &again).await;
        assert!(registry.requested().is_empty());

        // The content of a digest never changes, so a local image with this digest is not pulled again.
        let pinned = registry.image(&format!("hive/web@{first}"));
        let pinned = service(&fixture, &name("pinned"), host, &pinned, &auth).await;
        runs(&fixture, &pinned).await;
        assert!(registry.requested().is_empty());

        // An image with a tag is pulled for each task, because the tag can move.
        registry.push("hive/web", "1", &layer, &["COLOUR=blue"]);
        let moved = service(&fixture, &name("moved"), host, &tag, &auth).await;
        let task = runs(&fixture, &moved).await;
        assert!(
            env(engine, &task).contains("COLOUR=blue"),
            "the tag has moved"
        );

        // If a reference has a tag and a digest, the image is pulled by its digest.
        let third = registry.push("hive/web", "3", &layer, &["COLOUR=green"]);
        let both = registry.image(&format!("hive/web:1@{third}"));
        registry.requested();
        let both = service(&fixture, &name("both"), host, &both, &auth).await;
        let task = runs(&fixture, &both).await;
        assert!(env(engine, &task).contains("COLOUR=green"));
        let asked = registry.requested();
        assert!(asked.contains(&format!("hive/web/{third}")), "{asked:?}");
        assert!(!asked.contains(&"hive/web/1".to_owned()), "{asked:?}");

        registry.push("hive/web", "1", &layer, &["COLOUR=amber"]);
    }
}
