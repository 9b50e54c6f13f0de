//! The two promises: what a release has stored still opens, and what it has offered is still there.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    path::Path,
};

use clap::CommandFactory as _;
use skep_agent::checkpoint::Checkpoints;
use skep_client::{Client, lookup, resources};
use skep_proto::{
    skep::{ScheduleRecord, VolumeRecord},
    v1::{ListConfigsRequest, ListTasksRequest, TaskState},
};
use skep_security::Rpc;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::UnixStream,
};

use super::{
    Dir, Manager, contents, eventually, node, output, refused, socket, swarmd, tour::swarmctl,
};

const RELEASES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/releases");
const INTERFACES: &str = include_str!("../../../tests/releases/interfaces.txt");

fn unpack(release: &str) -> Dir {
    let dir = Dir::new();
    let file = File::open(format!("{RELEASES}/{release}.tar.gz")).unwrap();
    let mut archive = tar::Archive::new(flate2::read::GzDecoder::new(file));
    for entry in archive.entries().unwrap() {
        let mut entry = entry.unwrap();
        // Overlayfs gives its work directory the mode 000, with which only root could open or remove it.
        if entry.header().entry_type().is_dir() && entry.header().mode().unwrap() == 0 {
            fs::create_dir(dir.path().join(entry.path().unwrap())).unwrap();
        } else {
            assert!(entry.unpack_in(dir.path()).unwrap());
        }
    }
    dir
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cluster_and_the_tasks_of_each_release_open() {
    for (release, config_count) in [("e78420b", 21), ("09ecdaa", 21), ("d850572a", 23)] {
        let dir = unpack(release);
        let state = dir.path().join("state");
        let old: BTreeSet<_> = fs::read_dir(state.join("worker/tasks"))
            .unwrap()
            .map(|it| it.unwrap().file_name())
            .collect();
        let manager = Manager::start(&state).await;
        let client = Client::connect(&socket(&state)).await.unwrap();
        let web = lookup::service(&client, "web").await.unwrap();
        assert_eq!(web.spec().annotations().labels["a"], "b");
        let configs = client
            .control()
            .list_configs(ListConfigsRequest::default())
            .await;
        assert_eq!(configs.unwrap().into_inner().configs.len(), config_count);

        // The processes of the old tasks are gone. Their successors start only if the secret is still there.
        eventually("new tasks", async || {
            let tasks = client
                .control()
                .list_tasks(ListTasksRequest::default())
                .await
                .ok()?;
            let tasks = tasks.into_inner().tasks.into_iter();
            let running = tasks
                .filter(|it| it.service_id == web.id && it.status().state() == TaskState::Running);
            (running
                .filter(|it| !old.contains(std::ffi::OsStr::new(&it.id)))
                .count()
                == 2)
                .then_some(())
        })
        .await;
        eventually("the logs of the old and the new tasks", async || {
            let logs = swarmctl(&state, "service logs web").await.ok()?;
            (logs.matches("| started").count() == 4).then_some(())
        })
        .await;
        manager.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn images_volumes_and_checkpoints_open() {
    for release in ["09ecdaa", "d850572a"] {
        check_node_files(release).await;
    }
}

async fn check_node_files(release: &str) {
    let dir = unpack(release);
    let state = dir.path().join("state");
    let tasks = fs::read_dir(state.join("worker/tasks")).unwrap();
    let mut saved = tasks.filter_map(|task| {
        Checkpoints::new(&state, &task.unwrap().path())
            .open("saved")
            .ok()
    });
    assert!(saved.next().unwrap().contains(b"MARK=remembered"));
    Manager::start(&state).await.stop().await;
    assert_eq!(
        fs::read_to_string(state.join("worker/volumes/data/table")).unwrap(),
        "row\n"
    );
    let is_root = rustix::process::geteuid().is_root();
    if !skep_skip::require(
        is_root,
        "only root can list the images that root has stored",
    ) {
        return;
    }
    let mut list = swarmd();
    list.args(["image", "ls", "--state-dir"]).arg(&state);
    let listed = output(list).await;
    assert!(
        String::from_utf8_lossy(&listed.stdout).contains("localhost/tiny:1"),
        "{listed:?}"
    );
}

/// Checks the records of the third release, and that they can still be changed.
async fn check_records(state: &Path) {
    let run = async |line: &str| swarmctl(state, line).await.unwrap();
    for (line, expected) in [
        (
            "volume ls --format {{.Name}}:{{.Users}}",
            "data:db\norders:shop_app\n",
        ),
        ("image ls", "pushed:1"),
        ("stack history shop", "shop_app"),
        ("service runs report", "Succeeded"),
        ("stack rollback shop", "shop runs revision 3"),
        ("service inspect shop_app", "VERSION=1"),
    ] {
        assert!(run(line).await.contains(expected), "{line}");
    }
    run("service update --schedule @monthly report").await;
    let client = Client::connect(&socket(state)).await.unwrap();
    let schedules = resources::list::<ScheduleRecord>(&client).await.unwrap();
    assert_eq!(schedules[0].1.schedule, "@monthly");
    let volumes = resources::list::<VolumeRecord>(&client).await.unwrap();
    let generations = volumes.iter().map(|(_, record)| record.generation);
    assert_eq!(Vec::from_iter(generations), [0, 1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_records_of_the_third_release_open() {
    let dir = unpack("d850572a");
    let state = dir.path().join("state");
    let blobs = contents(&state.join("worker/blobs"));
    let manager = Manager::start(&state).await;
    check_records(&state).await;
    manager.stop().await;
    let order = fs::read_to_string(state.join("worker/volumes/orders/order"));
    assert_eq!(order.unwrap(), "honey\n");
    assert!(!blobs.is_empty());
    assert_eq!(contents(&state.join("worker/blobs")), blobs);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_backup_of_the_third_release_is_restored() {
    let dir = unpack("d850572a");
    let state = dir.path().join("restored");
    let mut restore = swarmd();
    restore.current_dir(dir.path());
    restore.args("restore --state-dir restored --key-file backup.key backup".split(' '));
    let restored = output(restore).await;
    assert!(restored.status.success(), "{restored:?}");
    let manager = Manager::start(&state).await;
    swarmctl(&state, "cluster resume --yes --force")
        .await
        .unwrap();
    check_records(&state).await;
    manager.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_state_directory_of_a_newer_program_is_refused_and_not_changed() {
    let dir = tempfile::tempdir().unwrap();
    let state = dir.path().join("state");
    Manager::start(&state).await.stop().await;
    assert_eq!(fs::read_to_string(state.join("format")).unwrap(), "4\n");
    fs::write(state.join("format"), "5\n").unwrap();
    let before = contents(&state);
    refused(node(&state), &["has format 5", "up to 4"]).await;
    for words in [["leave", "--force"], ["image", "ls"]] {
        let mut command = swarmd();
        command.args(words).arg("--state-dir").arg(&state);
        refused(command, &["has format 5"]).await;
    }
    assert_eq!(contents(&state), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_variable_of_clients_chooses_the_socket_unless_the_newer_setting_does() {
    let dir = tempfile::tempdir().unwrap();
    let state = dir.path().join("state");
    for (old, new) in [
        (socket(&state), None),
        (dir.path().join("other"), Some(socket(&state))),
    ] {
        let mut command = swarmd();
        command
            .args(["--listen-remote-api", "127.0.0.1:0", "--state-dir"])
            .arg(&state);
        command
            .env("SWARM_SOCKET", old)
            .envs(new.map(|it| ("SWARM_LISTEN_CONTROL_API", it)));
        Manager::spawn(&state, command).await.stop().await;
    }
}

/// Collects the words that each command accepts: `-f`, `--flag`, `--flag=value`, `$VARIABLE`, and its subcommands.
fn words(path: &str, command: &clap::Command, all: &mut BTreeMap<String, BTreeSet<String>>) {
    let mut own = BTreeSet::new();
    for arg in command.get_arguments() {
        let longs = arg
            .get_long()
            .into_iter()
            .chain(arg.get_all_aliases().unwrap_or_default());
        own.extend(longs.map(|long| format!("--{long}")));
        own.extend(arg.get_short().map(|short| format!("-{short}")));
        own.extend(arg.get_env().map(|name| format!("${}", name.display())));
        let flag = arg
            .get_long()
            .map_or_else(String::new, |long| format!("--{long}"));
        for value in arg.get_possible_values() {
            own.extend(
                value
                    .get_name_and_aliases()
                    .map(|name| format!("{flag}={name}")),
            );
        }
    }
    for sub in command
        .get_subcommands()
        .filter(|it| it.get_name() != "help")
    {
        own.extend(
            sub.get_all_aliases()
                .chain([sub.get_name()])
                .map(str::to_owned),
        );
        words(&format!("{path} {}", sub.get_name()), sub, all);
    }
    all.insert(path.to_owned(), own);
}

#[test]
fn released_commands_flags_and_variables_are_still_there() {
    let mut all = BTreeMap::new();
    for mut command in [skep_node::args::Cli::command(), swarmctl::command()] {
        command.build();
        words(command.get_name(), &command, &mut all);
    }
    let lines = INTERFACES.lines().filter(|line| line.starts_with("swarm"));
    for (command, released) in lines.map(|line| line.split_once(':').unwrap()) {
        let present = all
            .get(command)
            .unwrap_or_else(|| panic!("{command} is gone"));
        let gone = Vec::from_iter(
            released
                .split_whitespace()
                .filter(|it| !present.contains(*it)),
        );
        assert!(gone.is_empty(), "{command} has lost {gone:?}");
    }
}

#[test]
fn released_rpcs_are_still_there() {
    let paths: Vec<_> = INTERFACES
        .lines()
        .filter_map(|line| line.strip_prefix("RPC "))
        .collect();
    assert!(paths.len() > 50);
    assert_eq!(
        Vec::from_iter(paths.iter().filter(|path| Rpc::find(path).is_none())),
        [&""; 0]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn released_routes_are_still_there() {
    let dir = tempfile::tempdir().unwrap();
    let (state, api) = (dir.path().join("state"), dir.path().join("docker.sock"));
    let mut command = node(&state);
    command
        .arg("--listen-docker-api")
        .arg(&api)
        .arg("--docker-host")
        .arg(dir.path().join("no-engine"));
    let manager = Manager::spawn(&state, command).await;
    let is_served = async |route: &str| {
        let mut stream = UnixStream::connect(&api).await.unwrap();
        // The query keeps each request from having an effect, and ends the stream of events.
        let request = format!("{route}?until=1&filters={{\"name\":[\"x\"]}} HTTP/1.0\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        answer.contains("api-version") && !answer.contains("page not found")
    };
    assert!(!is_served("GET /v1.50/nosuch").await);
    for route in INTERFACES
        .lines()
        .filter_map(|line| line.strip_prefix("HTTP "))
    {
        assert!(is_served(route).await, "{route}");
    }
    manager.stop().await;
}
