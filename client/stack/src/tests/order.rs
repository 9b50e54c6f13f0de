//! The moment at which a service may follow the one that it depends on.

use skep_client::{
    Progress,
    convergence::{Slot, Stage},
};
use skep_proto::v1::TaskState;

use super::*;
use crate::order::{Begun, Stages};

fn file(condition: &str, version: u32) -> String {
    let mode = match condition {
        "completed_successfully" => "replicated-job",
        _ => "replicated",
    };
    format!(
        "services:
          db: {{image: 'db:{version}', healthcheck: {{test: check}}, deploy: {{mode: {mode}}}}}
          web: {{image: 'web:{version}', depends_on: {{db: {{condition: service_{condition}}}}}}}"
    )
}

/// The progress of a service with one task: pending, before its health check, healthy, and converged.
fn stages() -> [Progress; 4] {
    let progress = |stage, state| {
        let slot = Slot {
            name: "1/1".to_owned(),
            state,
            error: None,
        };
        Progress {
            stage,
            wanted: 1,
            slots: vec![slot],
            ..Default::default()
        }
    };
    [
        progress(Stage::default(), TaskState::Pending),
        progress(Stage::default(), TaskState::Starting),
        progress(Stage::Update, TaskState::Running),
        progress(Stage::Converged, TaskState::Running),
    ]
}

#[test]
fn a_service_waits_for_the_condition_and_for_the_end_of_an_update() {
    for (condition, is_update, expected) in [
        ("started", false, [false, true, true, true]),
        ("healthy", false, [false, false, true, true]),
        ("completed_successfully", false, [false, false, false, true]),
        ("started", true, [false, false, false, true]),
        ("healthy", true, [false, false, false, true]),
    ] {
        let cluster = match is_update {
            true => Cluster::after(&[&file(condition, 1)]),
            false => Cluster::new(),
        };
        let plan = cluster
            .plan(&file(condition, 2), Choices::default())
            .unwrap();
        let [db, web] = &plan.steps[..] else {
            panic!("{plan:?}")
        };
        let first = Stages::new(&plan, []);
        assert!(first.is_due(db) && !first.is_due(web));
        let found = stages().map(|progress| {
            let begun = Begun {
                step: db,
                progress: &progress,
                is_done: false,
            };
            Stages::new(&plan, [begun]).is_due(web)
        });
        assert_eq!(found, expected, "{condition} {is_update}");
    }
}

#[test]
fn an_unchanged_service_waits_for_nothing() {
    let first = file("healthy", 1);
    let plan = Cluster::after(&[&first]).plan(&first.replace("db:1", "db:2"), Choices::default());
    let plan = plan.unwrap();
    assert!(
        plan.steps
            .iter()
            .all(|step| Stages::new(&plan, []).is_due(step))
    );
}

/// Plans the change from two services with the settings `old` to the settings `new`.
fn change(old: [&str; 2], new: [&str; 2]) -> Result<Plan, Error> {
    let file = |[app, web]: [&str; 2]| {
        format!("services: {{app: {{image: a, {app}}}, web: {{image: w, {web}}}}}")
    };
    Cluster::after(&[&file(old)]).plan(&file(new), Choices::default())
}

#[test]
fn a_service_takes_a_port_after_the_update_of_the_service_that_has_it() {
    let (mesh, udp) = ("ports: ['80:80']", "ports: ['80:80/udp']");
    let host = "ports: [{target: 80, published: 80, mode: host}]";
    for (old, new, waits) in [
        (mesh, mesh, true),
        (mesh, host, true),
        (host, mesh, true),
        (host, host, false),
        (mesh, udp, false),
    ] {
        let plan = change(["", old], [new, ""]).unwrap();
        let [app, web] = &plan.steps[..] else {
            panic!("{plan:?}")
        };
        assert!(Stages::new(&plan, []).is_due(web));
        let found = stages().map(|progress| {
            let begun = Begun {
                step: web,
                progress: &progress,
                is_done: false,
            };
            Stages::new(&plan, [begun]).is_due(app)
        });
        assert_eq!(found, [!waits, !waits, !waits, true], "{old} to {new}");
    }
}

#[test]
fn a_move_of_a_port_that_has_no_order_is_refused() {
    let (http, https) = ("ports: ['80:80']", "ports: ['443:443']");
    let swap = change([https, http], [http, https]).unwrap_err();
    assert!(swap.to_string().contains("Nothing was changed"), "{swap}");
    let dependent = change(["", http], [http, "depends_on: [app]"]).unwrap_err();
    assert_eq!(
        dependent.to_string(),
        "shop_app takes the port 80 from shop_web, but shop_web must wait for shop_app; deploy once without that port, \
         and then add it
Nothing was changed."
    );
    let plan = change(["", http], [&format!("{http}, depends_on: [web]"), ""]).unwrap();
    assert_eq!(plan.steps[0].dependencies.len(), 1);
}

#[test]
fn the_remedy_for_a_swap_of_ports_works() {
    let (http, https) = ("ports: ['80:80']", "ports: ['443:443']");
    let refusal = change([https, http], [http, https])
        .unwrap_err()
        .to_string();
    assert!(
        refusal.starts_with("shop_web takes the port 443"),
        "{refusal}"
    );
    let first = change([https, http], [http, ""]).unwrap();
    let due = first
        .steps
        .iter()
        .map(|step| Stages::new(&first, []).is_due(step));
    assert_eq!(Vec::from_iter(due), [false, true]);
    let second = change([http, ""], [http, https]).unwrap();
    assert!(second.steps.iter().all(|step| step.dependencies.is_empty()));
}
