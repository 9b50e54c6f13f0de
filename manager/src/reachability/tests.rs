use std::{sync::Arc, time::Duration};

use skep_orchestrator::time::Time;
use skep_proto_internal::reachability::{
    TaskInspection, address_check::State, task_inspection::Reply,
};

use super::{
    failure::Failure,
    history::History,
    targets::{Kind, Published, Replica, Request, Scheme, Target},
    verdict::{Inspected, Verdict, judge},
    visit::{Visit, classify},
};

fn at(seconds: u64) -> Time {
    Time::default() + Duration::from_secs(1000 + seconds)
}

fn replica(since: u64) -> Replica {
    Replica {
        id: format!("task{since}"),
        running_since: at(since),
        ip: "10.0.1.5".parse().ok(),
        ..Default::default()
    }
}

fn request() -> Request {
    Request {
        host: "shop.example".into(),
        path: "/".into(),
        is_routed: true,
        ..Default::default()
    }
}

fn target(kind: Kind) -> Target {
    Target {
        port: Some(2222),
        kind,
        replicas: vec![replica(0)],
        ..Default::default()
    }
}

fn found(reply: Reply, listeners: &str) -> Inspected {
    let tcp_listeners = listeners.split_whitespace().map(str::to_owned).collect();
    Inspected {
        task: String::new(),
        found: TaskInspection {
            reply: reply.into(),
            tcp_listeners,
            ..Default::default()
        },
    }
}

fn answers(status: u32) -> Inspected {
    Inspected {
        task: format!("web.{status}"),
        found: TaskInspection {
            reply: Reply::Http.into(),
            status,
            ..Default::default()
        },
    }
}

fn text(verdict: &Verdict) -> String {
    match verdict {
        Verdict::Fails(failure) => failure.to_string(),
        Verdict::FailsPartly(failure, task) => format!("{task}: {failure}"),
        other => format!("{other:?}"),
    }
}

#[test]
fn an_error_of_the_proxy_gets_its_cause_from_the_task() {
    let bad_gateway = Visit::ProxyError(502);
    for (visit, tasks, expected) in [
        (
            bad_gateway,
            vec![found(Reply::Refused, "0.0.0.0:22 [::]:3000 127.0.0.1:9000")],
            "nothing listens on 2222; the task listens on 3000",
        ),
        (
            bad_gateway,
            vec![found(Reply::Refused, "0.0.0.0:22")],
            "nothing listens on 2222",
        ),
        (
            bad_gateway,
            vec![found(Reply::Refused, "127.0.0.1:2222")],
            "the task listens only on 127.0.0.1:2222",
        ),
        (
            bad_gateway,
            vec![found(Reply::Refused, "[::]:2222")],
            "the task refuses IPv4 connections on 2222",
        ),
        (
            Visit::ProxyError(500),
            vec![found(Reply::OtherProtocol, "")],
            "the task does not speak HTTP on 2222",
        ),
        (
            bad_gateway,
            vec![answers(502)],
            "the application answers 502",
        ),
        (
            bad_gateway,
            vec![answers(200)],
            "the proxy does not reach the task, although the task answers on its node",
        ),
        (
            bad_gateway,
            vec![],
            "the proxy gets no answer from the task",
        ),
        (
            Visit::ProxyError(503),
            vec![answers(200)],
            "the proxy has refused its route, and answers 503",
        ),
        (
            Visit::NoRoute,
            vec![answers(200)],
            "the proxy has refused its route, and answers 404",
        ),
        (
            Visit::Timeout,
            vec![found(Reply::Timeout, "")],
            "the application does not answer within 10s",
        ),
        (
            Visit::Answer(500),
            vec![answers(200)],
            "the application answers 500",
        ),
        (Visit::Answer(404), vec![], "Works(Some(404))"),
        (Visit::Answer(200), vec![answers(500)], "Works(Some(200))"),
        (
            Visit::Answer(200),
            vec![answers(500), answers(200)],
            "web.500: the application answers 500",
        ),
    ] {
        assert_eq!(
            text(&judge(&target(Kind::Page(request())), Some(&visit), &tasks)),
            expected
        );
    }
}

#[test]
fn a_denial_by_the_proxy_says_nothing_about_the_application() {
    let protected = target(Kind::Page(Request {
        is_protected: true,
        must_exist: true,
        ..request()
    }));
    for status in [401, 403, 302] {
        let judged = |task| text(&judge(&protected, Some(&Visit::Answer(status)), &[task]));
        assert_eq!(judged(found(Reply::Refused, "")), "nothing listens on 2222");
        assert_eq!(judged(answers(404)), "the application answers 404");
        assert_eq!(judged(answers(200)), "Works(Some(200))");
    }
}

#[test]
fn a_denial_proves_nothing_while_the_node_is_silent() {
    let mut protected = target(Kind::Page(Request {
        is_protected: true,
        ..request()
    }));
    assert_eq!(
        judge(&protected, Some(&Visit::Answer(401)), &[]),
        Verdict::Works(None)
    );
    protected.replicas[0].can_be_inspected = true;
    assert_eq!(
        judge(&protected, Some(&Visit::Answer(401)), &[]),
        Verdict::Unknown
    );
}

#[test]
fn only_a_plain_http_backend_gets_a_connection_from_its_node() {
    let inspected = Replica {
        can_be_inspected: true,
        ..replica(0)
    };
    let grpc = target(Kind::Page(Request {
        backend: Scheme::Grpc,
        ..request()
    }));
    let port = target(Kind::Port(Published {
        siblings: [2222, 80].into(),
        ..Default::default()
    }));
    for (target, connects) in [
        (&target(Kind::Page(request())), true),
        (&grpc, false),
        (&port, false),
    ] {
        assert_eq!(
            target.inspection(&inspected).unwrap().request.is_some(),
            connects
        );
    }
    let listening = [found(Reply::NotAsked, "[::]:2222")];
    assert_eq!(
        judge(&grpc, Some(&Visit::ProxyError(500)), &listening),
        Verdict::Works(None)
    );
    assert_eq!(judge(&port, None, &listening), Verdict::Works(None));
    assert_eq!(
        text(&judge(&port, None, &[found(Reply::NotAsked, "0.0.0.0:80")])),
        "nothing listens on 2222"
    );
    assert_eq!(judge(&port, None, &[]), Verdict::Unknown);
}

#[test]
fn the_answers_of_the_proxy_differ_from_those_of_an_application() {
    for (status, location, body, expected) in [
        (404, "", "404 page not found\n", Visit::Answer(404)),
        (418, "", "", Visit::NoRoute),
        (502, "", "Bad Gateway", Visit::ProxyError(502)),
        (502, "", "<h1>502 Bad Gateway</h1>", Visit::Answer(502)),
        (301, "https://shop.example/", "", Visit::Loop),
        (301, "https://shop.example/login", "", Visit::Answer(301)),
    ] {
        assert_eq!(
            classify(&request(), status, location, body.as_bytes()),
            expected
        );
    }
}

/// Checks one address each five seconds while it is due.
struct Leader {
    history: History,
    target: Target,
    now: u64,
}

impl Leader {
    fn new(kind: Kind) -> Self {
        Self {
            history: History::default(),
            target: target(kind),
            now: 0,
        }
    }

    fn replace_task(&mut self) {
        self.target.replicas = vec![replica(self.now)];
    }

    /// Returns the different states in this time.
    fn run(&mut self, seconds: u64, failure: Option<Failure>) -> Vec<State> {
        let (targets, mut states) = ([Arc::new(self.target.clone())], Vec::new());
        self.history.keep(&targets);
        for _ in 0..seconds / 5 {
            self.now += 5;
            for target in self.history.take_due(&targets, at(self.now)) {
                let verdict = failure.clone().map_or(Verdict::Works(None), Verdict::Fails);
                self.history.record(&target, verdict, at(self.now));
                states.push(
                    self.history
                        .describe(&target, at(self.now))
                        .unwrap()
                        .state(),
                );
            }
        }
        states.dedup();
        states
    }
}

const SILENT: Option<Failure> = Some(Failure::NoListener(2222));

#[test]
fn an_outage_needs_confirmation_and_ends_only_with_an_answer() {
    let mut leader = Leader::new(Kind::Page(request()));
    assert_eq!(leader.run(60, None), [State::Up]);
    assert_eq!(leader.run(15, SILENT), [State::Suspect]);
    assert_eq!(leader.run(20, None), [State::Up]);
    assert_eq!(leader.run(35, SILENT), [State::Suspect, State::Down]);
    leader.replace_task();
    assert_eq!(leader.run(60, SILENT), [State::Down]);
    assert_eq!(leader.run(20, None), [State::Up]);
}

#[test]
fn a_slow_start_is_no_outage() {
    let mut leader = Leader::new(Kind::Page(request()));
    for _ in 0..2 {
        leader.replace_task();
        assert_eq!(leader.run(200, SILENT), [State::Starting]);
        assert_eq!(leader.run(60, None), [State::Up]);
    }
    leader.replace_task();
    assert_eq!(leader.run(420, SILENT), [State::Starting, State::Down]);

    let mut fast = Leader::new(Kind::Page(request()));
    fast.run(60, None);
    fast.replace_task();
    assert_eq!(fast.run(45, SILENT), [State::Starting, State::Down]);
}

#[test]
fn a_port_is_down_only_if_it_has_listened_under_any_leader() {
    let mut leader = Leader::new(Kind::Port(Published::default()));
    assert_eq!(leader.run(600, SILENT), [State::Unused]);
    assert!(leader.history.listened_ports().is_empty());
    leader.run(20, None);
    assert_eq!(
        leader.history.listened_ports(),
        [leader.target.key()].into()
    );

    let mut next = Leader::new(Kind::Port(Published {
        has_listened: true,
        ..Default::default()
    }));
    next.now = 600;
    assert_eq!(next.run(30, SILENT), [State::Suspect, State::Down]);
    next.history.keep(&[]);
    assert!(next.history.listened_ports().is_empty());
}

#[test]
fn only_services_that_begin_to_fail_together_share_an_outage() {
    let targets = ["web", "api", "admin"].map(|name| {
        let page = target(Kind::Page(request()));
        Arc::new(Target {
            service: name.into(),
            service_id: name.into(),
            stack: Some("shop".into()),
            ..page
        })
    });
    let mut history = History::default();
    history.keep(&targets);
    for (target, time) in targets.iter().zip([100, 110, 200]) {
        history.record(target, Verdict::Fails(Failure::Status(500)), at(time));
    }
    history.record(&targets[0], Verdict::Works(None), at(200));
    let first = targets
        .each_ref()
        .map(|target| history.describe(target, at(200)).unwrap().first_service);
    assert_eq!(first, ["web", "web", "admin"]);
}

#[test]
fn the_success_of_an_old_task_does_not_count_for_a_new_one() {
    let mut leader = Leader::new(Kind::Page(request()));
    leader.run(20, None);
    leader
        .history
        .record(&leader.target, Verdict::Unknown, at(30));
    assert!(leader.history.describe(&leader.target, at(30)).is_some());
    leader.replace_task();
    leader
        .history
        .record(&leader.target, Verdict::Unknown, at(40));
    assert_eq!(leader.history.describe(&leader.target, at(40)), None);
}
