//! Options that all list commands share, and aliases for compatibility with other tools.

use skep_proto::v1::{TaskState, port_config::PublishMode, service_spec::Mode, task_spec::Runtime};
use swarmctl::Exit;

use crate::{
    fake::{Fake, World, node, service},
    run::swarmctl,
};

fn world() -> World {
    let mut world = World {
        services: vec![
            service("s1aaaaaaaaaaaaaaaa", "web", 2),
            service("s2", "api", 1),
        ],
        nodes: vec![node("n1", "host-1"), node("n2", "host-2")],
        ..Default::default()
    };
    let labels = &mut world.services[0].spec_mut().annotations_mut().labels;
    labels.insert("tier".to_owned(), "front".to_owned());
    world
        .task("t1", 1, TaskState::Running, TaskState::Running)
        .service_id = "s1aaaaaaaaaaaaaaaa".to_owned();
    let old = world.task("t0", 1, TaskState::Failed, TaskState::Shutdown);
    old.service_id = "s1aaaaaaaaaaaaaaaa".to_owned();
    world
}

#[tokio::test]
async fn lists_are_filtered_and_formatted() {
    let fake = Fake::new(world());
    for (line, expected) in [
        (
            "service ls -q --filter label=tier=front",
            "s1aaaaaaaaaaaaaaaa\n",
        ),
        ("service ls -q -f name=ap -f name=x", "s2\n"),
        (
            "service ls --format {{.Name}}/{{.ID}}",
            "api/s2\nweb/s1aaaaaaaaaa\n",
        ),
        (
            "service ls --no-trunc --format {{.ID}}",
            "s2\ns1aaaaaaaaaaaaaaaa\n",
        ),
        ("node ls -q --filter name=host-2", "n2\n"),
        (
            "service ps web --format {{.Name}}:{{.DesiredState}}",
            "web.1:Running\nweb.1:Shutdown\n",
        ),
        ("task ls -q --filter state=failed", "t0\n"),
        ("node ps -q host-1 --filter desired-state=running", "t1\n"),
        (
            "service inspect web --format {{.spec.replicated.replicas}}",
            "2\n",
        ),
        (
            "service inspect -f {{.id}} web api",
            "s1aaaaaaaaaaaaaaaa\ns2\n",
        ),
        ("svc ls -q --filter name=api", "s2\n"),
        ("task inspect -f {{.id}} web.1", "t1\n"),
    ] {
        assert_eq!(swarmctl(&fake, line).await.ok(), expected, "{line}");
    }
    let wrong = swarmctl(&fake, "node ls --filter tier=a")
        .await
        .failed(Exit::Usage);
    assert!(wrong.contains("use one of id, name, label"), "{wrong}");
    let wrong = swarmctl(&fake, "service ls --format {{.Nam}}")
        .await
        .failed(Exit::Usage);
    assert!(wrong.contains("there are .ID"), "{wrong}");
}

#[tokio::test]
async fn a_service_needs_no_name() {
    let fake = Fake::new(World {
        services: vec![service("s9", "nginx", 1)],
        ..Default::default()
    });
    let run = swarmctl(&fake, "service create -d -p 8080:80 nginx:1.27").await;
    assert_eq!(run.err, "The name of the service is nginx-2\n");
    let world = fake.world();
    let spec = world.services[1].spec();
    assert_eq!(spec.annotations().name, "nginx-2");
    let port = &spec.endpoint.as_ref().unwrap().ports[0];
    assert_eq!(
        (port.published_port, port.publish_mode()),
        (8080, PublishMode::Ingress)
    );
}

#[tokio::test]
async fn the_words_of_swarmkits_own_command_line_are_accepted() {
    let fake = Fake::new(World::default());
    let line = "svc create -d --name web --image nginx --command sh,-c --args serve,all --ports http:80:8080 \
                --cpu-limit 2 --memory-reservation 64m --restart-condition failure --update-on-failure \
                continue --bind /srv:/data";
    swarmctl(&fake, line).await.ok();
    let world = fake.world();
    let spec = world.services[0].spec();
    let Some(Runtime::Container(container)) = &spec.task().runtime else {
        panic!("{spec:?}")
    };
    assert_eq!(container.command, ["sh", "-c"]);
    assert_eq!(container.args, ["serve", "all"]);
    assert_eq!(container.mounts[0].target, "/data");
    let port = &spec.endpoint.as_ref().unwrap().ports[0];
    assert_eq!(port.publish_mode(), PublishMode::Host);
    let resources = spec.task().resources.as_ref().unwrap();
    assert_eq!(resources.limits.as_ref().unwrap().nano_cpus, 2_000_000_000);
    assert_eq!(
        resources.reservations.as_ref().unwrap().memory_bytes,
        64 << 20
    );
    assert!(matches!(spec.mode, Some(Mode::Replicated(_))));
}

#[tokio::test]
async fn nodes_are_drained_and_activated() {
    let fake = Fake::new(world());
    let run = swarmctl(&fake, "node drain host-1 n2").await;
    assert_eq!((run.exit, run.out.as_str()), (Exit::Ok, "host-1\nn2\n"));
    assert!(
        run.err.contains("swarmctl node ps host-1 n2"),
        "{}",
        run.err
    );
    let list = swarmctl(&fake, "node ls --format {{.Availability}}")
        .await
        .ok();
    assert_eq!(list, "Drain\nDrain\n");
    swarmctl(&fake, "node activate host-1").await.ok();
    swarmctl(&fake, "node pause host-2").await.ok();
    let list = swarmctl(&fake, "node ls --format {{.Availability}}")
        .await
        .ok();
    assert_eq!(list, "Active\nPause\n");
}
