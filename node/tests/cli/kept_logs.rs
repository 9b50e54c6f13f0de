//! The logs of services that were removed.

use skep_client::{Access, Caller, Client};
use skep_proto::skep::LogQuery;
use tonic::{Code, Status};

use super::{Dir, Manager, eventually, socket, tour::swarmctl};

/// Returns the services of the lines that a query finds.
async fn found(client: &Client, stack: &str, service: &str) -> Result<Vec<String>, Status> {
    let query = LogQuery {
        stack: stack.to_owned(),
        service: service.to_owned(),
        ..Default::default()
    };
    let mut pages = client.kept_logs().read_kept_logs(query).await?.into_inner();
    let mut services = Vec::new();
    while let Some(page) = pages.message().await? {
        services.extend(page.lines.into_iter().map(|line| line.service));
    }
    Ok(services)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_team_reads_only_the_kept_logs_of_its_stack() {
    let dir = Dir::new();
    let state = dir.path().join("state");
    let manager = Manager::start(&state).await;
    let operator = Client::connect(&socket(&state)).await.unwrap();
    for (name, label) in [
        ("shop_old", "com.docker.stack.namespace=shop"),
        ("bank_old", "com.docker.stack.namespace=bank"),
        ("shop_lookalike", "stack=shop"),
    ] {
        let create = format!(
            "service create -d --restart-condition none --name {name} --label {label} -- echo words"
        );
        swarmctl(&state, &create).await.unwrap();
        let has_line = async || found(&operator, "", name).await.ok()?.pop();
        eventually("its line", has_line).await;
        swarmctl(&state, &format!("service rm {name}"))
            .await
            .unwrap();
    }
    let tasks = state.join("worker/tasks");
    eventually("the removal of the tasks", async || {
        tasks.read_dir().ok()?.next().is_none().then_some(())
    })
    .await;
    let access = Access {
        is_read_only: false,
        stack: Some("shop".to_owned()),
    };
    let name = "team".to_owned();
    let team = Client::connect_as(&socket(&state), &Caller { name, access })
        .await
        .unwrap();
    for (stack, service) in [("shop", ""), ("", "shop_old"), ("", "")] {
        assert_eq!(found(&team, stack, service).await.unwrap(), ["shop_old"]);
    }
    for service in ["bank_old", "shop_lookalike"] {
        assert_eq!(found(&operator, "", service).await.unwrap(), [service]);
        assert!(found(&team, "", service).await.unwrap().is_empty());
    }
    assert!(
        found(&team, "", "../bank/bank_old")
            .await
            .unwrap()
            .is_empty()
    );
    assert_eq!(
        found(&team, "bank", "").await.unwrap_err().code(),
        Code::PermissionDenied
    );
    manager.stop().await;
}
