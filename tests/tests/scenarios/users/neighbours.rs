//! What keeps a deployer from the ports, names, images and room of others, and from the rights of an admin.

use skep_client::{Client, resources};
use skep_model::{
    cluster_image,
    https::PROXY,
    labels::COMPOSE,
    resource,
    upload::{Mode, Upload},
};
use skep_proto::{
    skep::{
        Blob, CheckDeployRequest, ClusterImage, CreateImageRequest, SharedNetwork, StackLimits,
        StackRevision, StackService, StackSpec, User, grant::Role, rights_client::RightsClient,
    },
    v1::{container_spec::PullOptions, *},
};
use skep_tests::{cluster::eventually, users::user};
use tonic::Status;

use super::{assert_refused, container, create, named, spec, start};

async fn change(
    client: &Client,
    id: &str,
    change: impl Fn(&mut ServiceSpec),
) -> Result<(), Status> {
    // The allocator can write to the service at any time.
    eventually("an update", async || {
        let request = GetServiceRequest {
            service_id: id.to_owned(),
            insert_defaults: false,
        };
        let service = client
            .control()
            .get_service(request)
            .await
            .unwrap()
            .into_inner()
            .service
            .unwrap();
        let mut spec = service.spec().clone();
        change(&mut spec);
        let request = UpdateServiceRequest {
            service_id: id.to_owned(),
            service_version: service.meta().version,
            spec: Some(spec),
            ..Default::default()
        };
        match client.control().update_service(request).await {
            Err(status) if status.message().contains("out of sequence") => None,
            result => Some(result.map(drop)),
        }
    })
    .await
}

async fn stored(root: &Client, name: &str) -> ContainerSpec {
    container(
        skep_client::lookup::service(root, name)
            .await
            .unwrap()
            .spec_mut(),
    )
    .clone()
}

fn publish(port: u32) -> impl FnOnce(&mut ServiceSpec) {
    move |spec| {
        spec.endpoint.get_or_insert_default().ports = vec![PortConfig {
            target_port: 80,
            published_port: port,
            publish_mode: port_config::PublishMode::Host.into(),
            ..Default::default()
        }];
    }
}

fn label(key: &str, value: &str) -> impl Fn(&mut ServiceSpec) {
    move |spec| {
        drop(
            spec.annotations_mut()
                .labels
                .insert(key.to_owned(), value.to_owned()),
        )
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deployer_takes_no_port_name_or_domain_of_others() {
    let (cluster, port) = start().await;
    let network = NetworkSpec {
        annotations: Some(named("edge", "net")),
        ..Default::default()
    };
    let network = port
        .root
        .control()
        .create_network(CreateNetworkRequest {
            spec: Some(network),
        })
        .await
        .unwrap();
    let id = network.into_inner().network.unwrap().id;
    let attach = |alias: &str| {
        let attachment = NetworkAttachmentConfig {
            target: id.clone(),
            aliases: vec![alias.to_owned()],
            ..Default::default()
        };
        move |spec: &mut ServiceSpec| spec.task_mut().networks = vec![attachment]
    };
    let rule = "traefik.http.routers.bank.rule";
    create(&port.root, spec("edge", "proxy", attach("proxy")))
        .await
        .unwrap();
    create(
        &port.root,
        spec("bank", "web", label(rule, "Host(`bank.example`)")),
    )
    .await
    .unwrap();
    create(&port.root, spec("bank", "api", publish(8443)))
        .await
        .unwrap();
    let shop = port.client("ci", Role::Deployer, "shop").await;
    assert_refused(
        create(&shop, spec("shop", "web", attach("web"))).await,
        "network share",
    );
    let share = |shared: &mut SharedNetwork| shared.stacks = vec!["sho*".to_owned()];
    resources::change(&port.root, &id, None, share)
        .await
        .unwrap();
    eventually("the shared network", async || {
        create(&shop, spec("shop", "web", attach("web"))).await.ok()
    })
    .await;

    let number = |address: &str| address.rsplit(':').next().unwrap().parse().unwrap();
    let own_rule = "traefik.http.routers.shop.rule";
    for (spec, reason) in [
        (
            spec("shop", "a", publish(number(&port.address))),
            "published port",
        ),
        (
            spec("shop", "a", publish(number(&cluster.addr("manager-1")))),
            "published port",
        ),
        (spec("shop", "a", publish(4790)), "published port"),
        (spec("shop", "a", publish(8443)), "another stack publishes"),
        (
            spec("shop", "a", attach("PROXY")),
            "belongs to another service",
        ),
        (spec("shop", "a", attach("bank_later")), "another stack"),
        (spec("shop", "a", attach("api.bank.example")), "has a dot"),
        (
            spec("shop", "a", |spec| {
                spec.annotations_mut().name = "Bank_db".to_owned()
            }),
            "another stack",
        ),
        (
            spec(
                "shop",
                "a",
                label(own_rule, "Host(`BANK.example`) && Path(`/login`)"),
            ),
            "has the domain",
        ),
        (
            spec("shop", "a", label(own_rule, "PathPrefix(`/`)")),
            "must name its domains",
        ),
        (
            spec("shop", "a", label(rule, "Host(`shop.example`)")),
            "routers.bank",
        ),
    ] {
        assert_refused(create(&shop, spec).await, reason);
    }
    create(
        &shop,
        spec("shop", "a", label(own_rule, "Host(`shop.example`)")),
    )
    .await
    .unwrap();
    let removal = RemoveNetworkRequest {
        network_id: id,
        ..Default::default()
    };
    assert_refused(
        port.client("lead", Role::Admin, "shop")
            .await
            .control()
            .remove_network(removal)
            .await,
        "stack edge",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_proxy_gives_a_deployer_its_own_domain_and_nothing_of_others() {
    let (_cluster, port) = start().await;
    let site = |stack: &str, name: &str, domain: &str| {
        spec(stack, name, |spec| {
            label("skep.domain", domain)(spec);
            label("skep.domain.port", "80")(spec);
            spec.task_mut().networks.push(NetworkAttachmentConfig {
                target: format!("{stack}_net"),
                ..Default::default()
            });
        })
    };
    assert_refused(
        create(&port.root, site("bank", "web", "bank.example")).await,
        "https enable",
    );
    let mut ids = Vec::new();
    for annotations in [
        Annotations {
            name: PROXY.to_owned(),
            ..Default::default()
        },
        named("shop", "net"),
    ] {
        let spec = Some(NetworkSpec {
            annotations: Some(annotations),
            ..Default::default()
        });
        let created = port
            .root
            .control()
            .create_network(CreateNetworkRequest { spec })
            .await;
        ids.push(created.unwrap().into_inner().network.unwrap().id);
    }
    let bank = create(&port.root, site("bank", "web", "bank.example"))
        .await
        .unwrap();
    assert_eq!(bank.spec().task().networks[1].target, ids[0]);

    let shop = port.client("ci", Role::Deployer, "shop").await;
    let own = |domain: &str, change: &dyn Fn(&mut ServiceSpec)| {
        let mut spec = site("shop", "web", domain);
        spec.task_mut().networks[0].target.clone_from(&ids[1]);
        change(&mut spec);
        spec
    };
    let asks = |url| {
        move |spec: &mut ServiceSpec| {
            label("traefik.http.middlewares.a.forwardauth.address", url)(spec)
        }
    };
    for (spec, reason) in [
        (own("Bank.example", &|_| {}), "another stack has the domain"),
        (own("a.example`", &|_| {}), "is not a domain"),
        (
            own("shop.example", &|spec| {
                spec.annotations_mut().name = PROXY.to_owned()
            }),
            "cluster's proxy",
        ),
        (own("shop.example", &asks("http://bank_web")), "forwardAuth"),
        (own("shop.example", &asks("http://10.0.1.2")), "forwardAuth"),
    ] {
        assert_refused(create(&shop, spec).await, reason);
    }
    let created = create(&shop, own("shop.example", &asks("http://shop_auth:9091/")))
        .await
        .unwrap();
    change(
        &shop,
        &created.id,
        label("skep.domain", "shop.example,www.shop.example"),
    )
    .await
    .unwrap();
    assert_refused(
        change(&port.root, &bank.id, label("skep.domain", "shop.example")).await,
        "another stack has",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_stacks_of_a_pattern_share_its_limits_also_in_a_race() {
    let (_cluster, port) = start().await;
    resources::change(&port.root, "pr-*", None, |limits: &mut StackLimits| {
        limits.tasks = Some(3)
    })
    .await
    .unwrap();
    let previews = port.client("previews", Role::Deployer, "pr-*").await;
    let all = (0..8).map(|number| create(&previews, spec(&format!("pr-{number}"), "web", |_| {})));
    let (created, refused): (Vec<_>, Vec<_>) = futures_util::future::join_all(all)
        .await
        .into_iter()
        .partition(Result::is_ok);
    assert_eq!(created.len(), 3);
    refused
        .into_iter()
        .for_each(|result| assert_refused(result, "pr-* may use 3 tasks, and this needs 4"));
    let id = &created[0].as_ref().unwrap().id;
    assert_refused(
        change(&previews, id, |spec| {
            skep_model::service::scale(spec, 2).unwrap()
        })
        .await,
        "may use 3 tasks",
    );
    change(&previews, id, |spec| {
        skep_model::service::scale(spec, 0).unwrap()
    })
    .await
    .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_image_of_a_stack_reaches_no_other_and_hides_none_from_others() {
    let (cluster, port) = start().await;
    let blob = |digit: u8| Blob {
        digest: format!("sha256:{digit:064}"),
        size: 1,
    };
    let image = |digit, name: &str| ClusterImage {
        blobs: vec![blob(digit)],
        names: vec![name.to_owned()],
        // The leader strikes unknown nodes from the record, and anyone may push a lost image again.
        node_ids: vec![cluster.id("manager-1")],
        pushed: Some(std::time::SystemTime::now().into()),
        ..Default::default()
    };
    for image in [
        image(1, "db:1"),
        image(2, "skep-stack/shop/db:1"),
        image(3, "skep-stack/shop/app:1"),
    ] {
        let id = image.blobs[0].digest.clone();
        resources::change(&port.root, &id, None, |stored| *stored = image)
            .await
            .unwrap();
    }
    let both = port.client("both", Role::Deployer, "*").await;
    let bank = port.client("bank", Role::Deployer, "bank").await;
    let with = |image: String| move |spec: &mut ServiceSpec| container(spec).image = image;
    for (client, stack, name, expected) in [
        (
            &both,
            "shop",
            "db",
            format!("skep.internal/db:1@{}", blob(2).digest),
        ),
        (
            &both,
            "bank",
            "db",
            format!("skep.internal/db:1@{}", blob(1).digest),
        ),
        (&bank, "bank", "app", "app:1".to_owned()),
        (
            &port.root,
            "blog",
            "db",
            format!("skep.internal/db:1@{}", blob(1).digest),
        ),
    ] {
        let mut created = create(client, spec(stack, name, with(format!("{name}:1"))))
            .await
            .unwrap();
        assert_eq!(container(created.spec_mut()).image, expected);
    }
    let mount = |spec: &mut ServiceSpec| {
        let mut mount = Mount {
            r#type: mount::Type::Volume.into(),
            target: "/a".to_owned(),
            ..Default::default()
        };
        Upload {
            id: blob(3).digest,
            mode: Mode::Copy,
        }
        .set(&mut mount);
        container(spec).mounts.push(mount);
        container(spec)
            .labels
            .insert(COMPOSE.name.to_owned(), "true".to_owned());
    };
    create(&bank, spec("bank", "pretends", mount))
        .await
        .unwrap();
    for (reference, reason) in [
        ("skep-stack/shop/app:1".to_owned(), "does not belong"),
        (
            "docker.io/skep-stack/shop/app:1".to_owned(),
            "does not belong",
        ),
        (
            format!("skep.internal/a:1@{}", blob(3).digest),
            "has no image",
        ),
    ] {
        assert_refused(
            create(&both, spec("bank", "thief", with(reference))).await,
            reason,
        );
    }
    let seen = resources::list::<ClusterImage>(&bank).await.unwrap();
    assert_eq!(
        Vec::from_iter(seen.into_iter().flat_map(|(_, image)| image.names)),
        ["db:1"]
    );
    let push = async |image| {
        bank.images()
            .create_image(CreateImageRequest {
                image: Some(image),
                node_id: String::new(),
            })
            .await
    };
    assert_refused(
        push(image(4, "skep-stack/shop/app:1")).await,
        "deployer for the stack shop",
    );
    let other_layers = ClusterImage {
        blobs: vec![blob(3), blob(9)],
        ..image(3, "a:1")
    };
    assert_refused(push(other_layers.clone()).await, "another stack's image");
    let parts = [("amd64", other_layers), ("arm64", image(5, "a:1"))];
    let parts = parts.map(|(name, part)| ClusterImage {
        architecture: name.to_owned(),
        ..part
    });
    assert_refused(
        push(cluster_image::join(&blob(6), &parts)).await,
        "for other layers",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deployer_gets_neither_the_login_nor_the_rights_of_an_admin() {
    let (_cluster, port) = start().await;
    let log_in = |spec: &mut ServiceSpec| {
        container(spec).pull_options = Some(PullOptions {
            registry_auth: "hunter2".to_owned(),
        });
    };
    let privileged = |name| {
        spec("shop", name, |spec| {
            container(spec).capability_add = vec!["CAP_SYS_ADMIN".to_owned()]
        })
    };
    let web = create(&port.root, spec("shop", "web", log_in))
        .await
        .unwrap();
    let agent = create(&port.root, privileged("agent")).await.unwrap();
    let shop = port.client("ci", Role::Deployer, "shop").await;
    for (image, login) in [("nginx:2", "hunter2"), ("thief.example/nginx", "")] {
        assert_ne!(
            stored(&shop, "shop_web")
                .await
                .pull_options
                .unwrap()
                .registry_auth,
            "hunter2"
        );
        change(&shop, &web.id, |spec| {
            container(spec).image = image.to_owned()
        })
        .await
        .unwrap();
        assert_eq!(
            stored(&port.root, "shop_web")
                .await
                .pull_options
                .unwrap()
                .registry_auth,
            login
        );
    }
    assert_refused(
        change(&shop, &agent.id, |spec| {
            container(spec).capability_add.clear()
        })
        .await,
        "only an operator",
    );
    let request = CheckDeployRequest {
        stack: "shop".to_owned(),
        services: vec![spec("shop", "new", |_| {}), spec("shop", "agent", |_| {})],
        ..Default::default()
    };
    assert_refused(
        RightsClient::new(shop.channel())
            .check_deploy(request)
            .await,
        "shop_agent: only an operator",
    );

    // The rollback of an admin would apply a revision.
    let write = async |client, number: u64, specs: Vec<ServiceSpec>| {
        let services = specs.into_iter().map(|spec| StackService {
            spec: Some(spec),
            ..Default::default()
        });
        let revision = StackRevision {
            number,
            user: "root".to_owned(),
            spec: Some(StackSpec {
                services: services.collect(),
                ..Default::default()
            }),
            ..Default::default()
        };
        let name = format!("shop/{number}");
        resources::change(client, &name, Some("shop"), |stored| *stored = revision)
            .await
            .unwrap();
        resources::get::<StackRevision>(&port.root, &name)
            .await
            .unwrap()
            .unwrap()
    };
    write(&port.root, 1, vec![privileged("agent")]).await;
    let specs = vec![
        privileged("agent"),
        privileged("trap"),
        spec("bank", "web", |_| {}),
        spec("shop", "new", |_| {}),
    ];
    let revision = write(&shop, 2, specs).await;
    let kept = Vec::from_iter(
        revision
            .spec()
            .services
            .iter()
            .map(|service| &*service.spec().annotations().name),
    );
    assert_eq!(
        (&*revision.user, kept),
        ("ci", vec!["shop_agent", "shop_new"])
    );

    let lead = port.client("lead", Role::Admin, "shop").await;
    let set = async |client, name, record: User| {
        resources::change(client, name, None, |stored| *stored = record).await
    };
    assert_refused(
        set(&shop, "ci", user(Role::Admin, "shop")).await,
        "role admin",
    );
    assert_refused(
        set(&lead, "lead", user(Role::Admin, "")).await,
        "the whole cluster",
    );
    assert_refused(
        set(&lead, "friend", user(Role::Viewer, "sho*")).await,
        "role admin for the stack sho*",
    );
    set(&lead, "friend", user(Role::Admin, "shop"))
        .await
        .unwrap();
    assert_eq!(
        resources::get::<User>(&port.root, "friend")
            .await
            .unwrap()
            .unwrap()
            .added_by,
        "lead"
    );
    // A record of another kind must not take the name of a user, or of the lock of another stack.
    for name in [
        resource::name::<User>("root"),
        "skep.stack-lock/bank".to_owned(),
    ] {
        let Resource {
            annotations,
            kind,
            payload,
            ..
        } = resource::new(name, &skep_proto::skep::StackLock::default(), Some("shop"));
        assert_refused(
            lead.control()
                .create_resource(CreateResourceRequest {
                    annotations,
                    kind,
                    payload,
                })
                .await,
            "the whole cluster",
        );
    }
}
