//! The screen of `top` on a terminal of the usual size.

use ratatui::{
    Terminal,
    backend::TestBackend,
    crossterm::event::{KeyCode, KeyEvent, KeyModifiers},
    style::{Color, Modifier},
};
use skep_proto::{
    Shared, Timestamp as Time,
    skep::{GetRaftStatusResponse, Quorum, RaftStatusMember},
    v1::{
        ContainerSpec, NodeDescription, NodeStatus, ReplicatedService, ResourceRequirements,
        Resources, Service, Task, TaskSpec, TaskState, TaskStatus, UpdateStatus, WatchActionKind,
        WatchMessage, node_status::State, object::Object, service_spec::Mode, task_spec::Runtime,
        update_status::UpdateState, watch_message::Event,
    },
};

use super::*;
use crate::commands::top::model::Model;

const NOW: i64 = 1_000_000;

fn spec(image: &str) -> TaskSpec {
    let container = ContainerSpec {
        image: image.to_owned(),
        ..Default::default()
    };
    let reservations = Resources {
        nano_cpus: 1_000_000_000,
        memory_bytes: 1 << 30,
        ..Default::default()
    };
    TaskSpec {
        runtime: Some(Runtime::Container(container)),
        resources: Some(ResourceRequirements {
            reservations: Some(reservations),
            ..Default::default()
        }),
        ..Default::default()
    }
}

fn service(id: &str, name: &str, replicas: u64, image: &str) -> Service {
    let mut service = Service {
        id: id.to_owned(),
        ..Default::default()
    };
    service.spec_mut().annotations_mut().name = name.to_owned();
    service.spec_mut().mode = Some(Mode::Replicated(ReplicatedService { replicas }));
    *service.spec_mut().task_mut() = spec(image);
    service
}

fn task(service: &Service, slot: u64, node: &str, image: &str, state: TaskState) -> Task {
    let mut task = Task {
        id: format!("{}-{slot}-{}", service.id, state.as_str_name()),
        service_id: service.id.clone(),
        service_annotations: Some(service.spec().annotations().clone()),
        slot,
        node_id: node.to_owned(),
        spec: Some(Shared::from(spec(image))),
        status: Some(TaskStatus {
            state: state.into(),
            timestamp: Some(Time {
                seconds: NOW - 90 * slot as i64 - if state > TaskState::Running { 600 } else { 0 },
                nanos: 0,
            }),
            ..Default::default()
        }),
        ..Default::default()
    };
    task.desired_state = TaskState::Running.into();
    if state > TaskState::Running {
        task.desired_state = TaskState::Shutdown.into();
        task.status_mut().err = "exit code 1".to_owned();
    }
    task
}

fn node(id: &str, name: &str, state: State) -> skep_proto::v1::Node {
    skep_proto::v1::Node {
        id: id.to_owned(),
        description: Some(NodeDescription {
            hostname: name.to_owned(),
            resources: Some(Resources {
                nano_cpus: 4_000_000_000,
                memory_bytes: 8 << 30,
                ..Default::default()
            }),
            ..Default::default()
        }),
        status: Some(NodeStatus {
            state: state.into(),
            ..Default::default()
        }),
        ..Default::default()
    }
}

/// A cluster in which `web` is updated and `api` lacks a task.
fn model() -> Model {
    let mut web = service("s1", "web", 3, "nginx:2");
    web.update_status = Some(UpdateStatus {
        state: UpdateState::Updating.into(),
        ..Default::default()
    });
    let api = service("s2", "api", 1, "api:1");
    let tasks = vec![
        task(&web, 1, "n1", "nginx:2", TaskState::Running),
        task(&web, 2, "n2", "nginx:1", TaskState::Running),
        task(&web, 3, "n2", "nginx:1", TaskState::Running),
        task(&web, 1, "n1", "nginx:1", TaskState::Failed),
        task(&api, 1, "", "api:1", TaskState::Pending),
    ];
    let mut model = Model::default();
    model.update(Update::Objects(skep_client::Objects {
        nodes: vec![
            node("n1", "one", State::Ready),
            node("n2", "two", State::Down),
        ],
        services: vec![web, api],
        tasks,
    }));
    let member = RaftStatusMember {
        raft_id: 1,
        node_id: "n1".to_owned(),
        ..Default::default()
    };
    let raft = GetRaftStatusResponse {
        leader_raft_id: 1,
        members: vec![member],
        quorum: Some(Quorum {
            voters: 3,
            reachable: 2,
            needed: 2,
        }),
        ..Default::default()
    };
    model.update(Update::Managers {
        raft: Some(raft),
        waits: [(
            "s2-1-PENDING".to_owned(),
            "waits for a free node".to_owned(),
        )]
        .into(),
    });
    model
}

/// A user in front of a terminal.
struct User {
    terminal: Terminal<TestBackend>,
    screen: Screen,
    model: Model,
}

impl User {
    fn new(width: u16, height: u16) -> Self {
        Self {
            terminal: Terminal::new(TestBackend::new(width, height)).unwrap(),
            screen: Screen::new(true),
            model: model(),
        }
    }

    fn press(&mut self, keys: &[KeyCode]) -> &mut Self {
        for key in keys {
            let key = KeyEvent::new(*key, KeyModifiers::NONE);
            assert!(self.screen.press(key, &self.model).is_continue());
        }
        self
    }

    fn types(&mut self, text: &str) -> &mut Self {
        let keys: Vec<_> = text.chars().map(KeyCode::Char).collect();
        self.press(&keys)
    }

    /// Returns the lines on the screen, without empty ones.
    fn sees(&mut self) -> Vec<String> {
        let now = Timestamp::from_second(NOW).unwrap();
        let (screen, model) = (&mut self.screen, &self.model);
        let draw = |frame: &mut ratatui::Frame<'_>| {
            draw::frame(screen, model, now, frame.area(), frame.buffer_mut());
        };
        self.terminal.draw(draw).unwrap();
        let buffer = self.terminal.backend().buffer();
        let lines = buffer.content().chunks(buffer.area.width.into());
        let lines = lines.map(|line| line.iter().map(|cell| cell.symbol()).collect::<String>());
        let lines = lines.map(|line| line.trim_end().to_owned());
        lines.filter(|line| !line.is_empty()).collect()
    }

    /// Returns the first cells of the rows of the list.
    fn names(&mut self) -> Vec<String> {
        let lines = self.sees();
        // The last line has the keys.
        let rows = lines[3..lines.len() - 1].iter();
        rows.map(|row| row.split("  ").next().unwrap().to_owned())
            .collect()
    }
}

#[test]
fn every_view_fits_a_small_terminal() {
    let mut user = User::new(80, 24);
    assert_eq!(
        user.sees(),
        [
            "one leads, 2/3 managers, 2 nodes, 2 services, 3 tasks running, 1 waiting",
            " 1 Services  2 Nodes  3 Waiting tasks",
            "SERVICE↑  TASKS   UPDATE        IMAGE    CPU   MEMORY",
            "api       0/1                   api:1    -     -",
            "web       3/3     updating 1/3  nginx:2  -     -",
            "Tab view  Enter tasks  s sort  r reverse  / filter  q quit",
        ]
    );
    assert_eq!(
        user.types("2").sees()[2..5],
        [
            "NODE↑  STATUS   MANAGER   TASKS   RESERVED CPU   RESERVED MEM   CPU   MEM",
            "one    Ready              1       25% of 4       12% of 8 GiB   -     -",
            "two    Down               2       50% of 4       25% of 8 GiB   -     -",
        ]
    );
    assert_eq!(
        user.types("3").sees()[2..4],
        [
            "TASK↑  STATE    SINCE   NODE   REASON",
            "api.1  Pending  1m             waits for a free node",
        ]
    );
    // A reason that is too long for its column is shown in full below the list.
    let reason = "no suitable node: ".to_owned() + &"x".repeat(80);
    user.model.waits.insert("s2-1-PENDING".to_owned(), reason);
    let lines = user.sees();
    assert_eq!(lines[4], format!("no suitable node: {}", "x".repeat(62)));
    assert_eq!(lines[5], "x".repeat(18));
}

#[test]
fn enter_leads_to_the_tasks_and_esc_back() {
    let mut user = User::new(80, 24);
    user.press(&[KeyCode::Down, KeyCode::Enter]);
    let lines = user.sees();
    assert_eq!(lines[1], "Tasks of web");
    assert_eq!(
        lines[3],
        "web.1  Running  1m      one    -     -        -         -"
    );
    assert_eq!(
        lines[4],
        "web.1  Failed   11m     one    -     -        -         -      exit code 1"
    );
    assert_eq!(lines.len(), 8);
    user.press(&[KeyCode::Esc]);
    assert_eq!(user.names(), ["api", "web"]);
    user.press(&[KeyCode::Enter]);
    assert_eq!(user.sees()[1], "Tasks of web", "the row is still selected");
}

#[test]
fn lists_are_sorted_and_filtered() {
    let mut user = User::new(80, 24);
    assert_eq!(user.types("r").names(), ["web", "api"]);
    // Services with missing tasks sort first.
    assert_eq!(user.types("rs").names(), ["api", "web"]);
    assert_eq!(user.types("/NGINX").names(), ["web"]);
    assert!(user.sees()[1].ends_with("/NGINX_"));
    // While the user types a filter, `q` does not quit.
    assert_eq!(user.types("q").names(), [""; 0]);
    user.press(&[KeyCode::Backspace, KeyCode::Enter]);
    assert_eq!(user.names(), ["web"]);
    assert_eq!(user.press(&[KeyCode::Esc]).names(), ["api", "web"]);
    let quit = KeyEvent::new(KeyCode::Char('c'), KeyModifiers::CONTROL);
    assert!(user.screen.press(quit, &user.model).is_break());
}

#[test]
fn the_selection_follows_its_object() {
    let mut user = User::new(80, 7);
    let services =
        (0..10).map(|number| service(&format!("x{number}"), &format!("x{number}"), 0, ""));
    for service in services {
        user.model.services.insert(service.id.clone(), service);
    }
    user.press(&[KeyCode::End]);
    assert_eq!(user.names(), ["x7", "x8", "x9"]);
    let first = service("y", "a-new-one", 0, "");
    let event = Event {
        action: WatchActionKind::WatchActionCreate.into(),
        object: Some(skep_proto::v1::Object {
            object: Some(Object::Service(first)),
        }),
        old_object: None,
    };
    let message = WatchMessage {
        events: vec![event],
        version: None,
    };
    assert!(user.model.update(Update::Changes(message)));
    assert!(!user.model.update(Update::Changes(WatchMessage::default())));
    assert_eq!(user.names(), ["x7", "x8", "x9"]);
    assert_eq!(user.press(&[KeyCode::Home]).names()[0], "a-new-one");
}

#[test]
fn problems_stand_out_with_and_without_colours() {
    let mut user = User::new(80, 24);
    user.sees();
    let style = |user: &User| user.terminal.backend().buffer()[(10, 3)].style();
    assert_eq!(style(&user).fg, Some(Color::Red));
    user.screen.colours = false;
    user.sees();
    assert_eq!(style(&user).fg, Some(Color::Reset));
    assert!(style(&user).add_modifier.contains(Modifier::BOLD));
    user.model
        .update(Update::Problem("no\u{1b}[2J answer".to_owned()));
    assert_eq!(user.sees().last().unwrap(), "no [2J answer");
}

#[test]
fn any_size_can_be_drawn() {
    for width in 0..60 {
        for height in 0..8 {
            let mut user = User::new(width, height);
            if width > 0 {
                user.sees();
            }
            user.types("3");
            if width > 0 {
                user.sees();
            }
        }
    }
}
