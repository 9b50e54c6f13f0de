//! Tests checkpoints of a container, and moving it to another worker. The container keeps a counter in memory.

use std::os::unix::fs::MetadataExt as _;

use rustix::process::geteuid;

use super::{tour::swarmctl, *};

const IMAGE: &str = "registry.invalid/skep-counter:1";

/// Counts, and prints each number.
const COUNT: &str = "trap exit TERM; n=0; while :; do n=$((n+1)); echo $n; sleep 0.1; done";

/// Creates an archive of an image that runs a command, as `docker save` does.
const ARCHIVE: &str = r#"
    mkdir -p "$1/root/bin" "$1/image"
    cp "$(command -v busybox)" "$1/root/bin/busybox"
    for name in sh sleep; do ln "$1/root/bin/busybox" "$1/root/bin/$name"; done
    tar -C "$1/root" --owner=0 --group=0 -cf "$1/image/layer.tar" .
    layer=$(sha256sum "$1/image/layer.tar" | cut -d' ' -f1)
    printf '{"architecture":"%s","os":"linux","config":{"Env":["PATH=/bin"],"Cmd":["sh","-c","%s"]},"rootfs":{"type":"layers","diff_ids":["sha256:%s"]}}' \
        "$4" "$3" "$layer" > "$1/image/config.json"
    printf '[{"Config":"config.json","RepoTags":["%s"],"Layers":["layer.tar"]}]' "$2" > "$1/image/manifest.json"
    tar -C "$1/image" -cf "$1/image.tar" .
"#;

/// Creates a runtime that cannot restore containers while the file `broken` is beside it.
const RUNTIME: &str = r#"
    cat > "$1/runtime" <<'END'
#!/bin/sh
case " $* " in *" restore "*) [ ! -e "${0%/*}/broken" ] || exit 1 ;; esac
exec runc "$@"
END
    chmod +x "$1/runtime"
"#;

/// Returns the `PATH` for the test. `SKEP_CRIU` can add a directory that contains `criu`.
fn path() -> String {
    let path = std::env::var("PATH").unwrap();
    match std::env::var("SKEP_CRIU") {
        Ok(criu) => format!("{criu}:{path}"),
        Err(_) => path,
    }
}

/// Runs a script. Returns whether it succeeds.
async fn shell(script: &str, args: &[&str]) -> bool {
    let mut command = Command::new("sh");
    command.args(["-ec", script, "sh"]).args(args);
    command.env("PATH", path());
    output(command).await.status.success()
}

/// Returns what this machine lacks for the test.
async fn missing() -> Option<&'static str> {
    if !geteuid().is_root() {
        return Some("containers need root");
    }
    let needs = [
        ("command -v runc", "there is no runc"),
        ("command -v busybox", "there is no busybox"),
        ("command -v nft", "there is no nft"),
        ("command -v criu", "there is no criu: see .ci/install/criu"),
        ("criu check", "criu does not work on this machine"),
    ];
    for (script, why) in needs {
        if !shell(script, &[]).await {
            return Some(why);
        }
    }
    None
}

/// Makes a node with a container leave the cluster. Checks that the node leaves nothing behind on this machine.
async fn leave(state: &Path) {
    let id = fs::metadata(state).unwrap();
    let containers = Path::new("/run/skep").join(format!("{:x}-{:x}", id.dev(), id.ino()));
    let container = fs::read_dir(&containers).unwrap().next().unwrap().unwrap();
    let network = fs::read(container.path().join("network.json")).unwrap();
    let network: serde_json::Value = serde_json::from_slice(&network).unwrap();
    let bridge = network["bridge"].as_str().unwrap();
    let interface = Path::new("/sys/class/net").join(bridge);
    assert!(interface.exists());

    let mut command = swarmd();
    command.args(["leave", "--state-dir"]).arg(state);
    let done = output(command).await;
    assert!(done.status.success(), "{done:?}");
    assert!(!containers.exists() && !interface.exists());
    assert!(!shell("nft list table ip $1", &[bridge]).await);
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
    assert!(!mounts.contains(state.to_str().unwrap()), "{mounts}");
}

/// A manager and two workers that run containers.
struct Cluster {
    manager: Manager,
    workers: Vec<Child>,
}

impl Cluster {
    /// Starts the nodes, and waits until both workers offer checkpoints. `dir` has the image and the runtime.
    async fn start(dir: &Path) -> Self {
        let manager = Manager::start(&dir.join("manager")).await;
        let (addr, token) = (manager.addr().await, manager.token(NodeRole::Worker).await);
        let mut workers = Vec::new();
        for name in ["worker-1", "worker-2"] {
            let state = dir.join(name);
            let mut load = swarmd();
            load.args(["image", "load", "--state-dir"]);
            load.args([&state, &dir.join("image.tar")]);
            let done = output(load).await;
            assert!(done.status.success(), "{done:?}");
            let mut command = joining(&state, &addr, &token);
            command.env("PATH", path()).args(["--hostname", name]);
            command.args(["--executor", "oci", "--on-stop", "stop", "--runtime"]);
            command.arg(dir.join("runtime"));
            command.stdout(Stdio::null()).stderr(Stdio::inherit());
            workers.push(command.spawn().unwrap());
        }
        eventually("two workers with checkpoints", async || {
            let nodes = manager.nodes().await;
            let able = nodes.iter().filter_map(|node| node.description.as_ref());
            let able = able.filter(|it| skep_model::executor::checkpoints(it).is_ok());
            (able.count() == 2).then_some(())
        })
        .await;
        Self { manager, workers }
    }

    /// Runs `swarmctl`. Returns its output, then its notes and errors.
    async fn run(&self, line: &str) -> Result<String, String> {
        swarmctl(&self.manager.dir, line).await
    }

    /// Returns the numbers that the present task has printed.
    async fn numbers(&self) -> Vec<u64> {
        let log = self.run("task logs --raw counter.1").await;
        let log = log.unwrap_or_default();
        log.lines().filter_map(|line| line.parse().ok()).collect()
    }

    /// Waits until the task has printed a number above `least`, and returns all numbers.
    async fn above(&self, least: u64) -> Vec<u64> {
        eventually("a higher number", async || {
            let numbers = self.numbers().await;
            let last = numbers.last()?;
            (*last > least).then_some(numbers)
        })
        .await
    }

    /// Checks that the task runs on another node than `old` and has kept its memory. Returns the node.
    async fn has_moved(&self, old: &str, last: u64) -> String {
        let node = self.node().await;
        assert_ne!(node, old);
        // The log of the new task begins where the old one has ended.
        let numbers = self.above(last).await;
        assert!(numbers[0] >= last, "{last} {numbers:?}");
        let rises = numbers.windows(2).all(|pair| pair[1] == pair[0] + 1);
        assert!(rises, "{numbers:?}");
        node
    }

    async fn node(&self) -> String {
        let line = "task ls --service counter --desired-state running --format {{.Node}}";
        self.run(line).await.unwrap().trim().to_owned()
    }

    async fn stop(mut self) {
        for worker in &mut self.workers {
            let pid = Pid::from_raw(worker.id().unwrap().try_into().unwrap()).unwrap();
            kill_process(pid, Signal::TERM).unwrap();
            timeout(TIMEOUT, worker.wait()).await.unwrap().unwrap();
        }
        self.manager.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_counter_keeps_its_memory_on_its_way_through_the_cluster() {
    if let Some(why) = missing().await {
        return skep_skip::skip_without_criu(why);
    }
    let dir = Dir::new();
    let files = dir.path().to_str().unwrap();
    let architecture = match std::env::consts::ARCH {
        "aarch64" => "arm64",
        _ => "amd64",
    };
    assert!(shell(ARCHIVE, &[files, IMAGE, COUNT, architecture]).await);
    assert!(shell(RUNTIME, &[files]).await);
    let cluster = Cluster::start(dir.path()).await;
    let run = async |line: &str| cluster.run(line).await.unwrap();
    let create = format!("service create --name counter {IMAGE}");
    run(&create).await;

    // The task resumes from a checkpoint on the same node.
    cluster.above(10).await;
    let saved = run("task checkpoint --leave-running --name early counter.1").await;
    assert!(saved.starts_with("early\n"), "{saved}");
    let seen = *cluster.numbers().await.last().unwrap();
    let last = *cluster.above(seen + 20).await.last().unwrap();
    let listed = run("task checkpoints counter.1").await;
    assert!(listed.contains("early") && listed.contains('@'), "{listed}");
    let restored = run("task restore counter.1 early").await;
    let expected = "counter.1 continues from checkpoint early after a pause of ";
    assert!(restored.starts_with(expected), "{restored}");
    let again = eventually("older numbers once more", async || {
        let numbers = cluster.numbers().await;
        let falls = numbers.windows(2).find(|pair| pair[1] <= pair[0])?;
        Some(falls[1])
    })
    .await;
    assert!(
        again > 10 && again <= seen + 1 && seen < last,
        "{again} {seen}"
    );

    let old = cluster.node().await;
    let last = *cluster.numbers().await.last().unwrap();
    let other = match old.as_str() {
        "worker-1" => "worker-2",
        _ => "worker-1",
    };
    let moved = run(&format!("task move --to {other} counter.1")).await;
    let node = cluster.has_moved(&old, last).await;
    let expected = format!("counter.1 runs on {node} after a pause of ");
    assert!(moved.starts_with(&expected), "{moved}");

    // A live drain moves the tasks that can be moved, and lists the others.
    let create = "service create --mount type=volume,source=data,target=/data";
    run(&format!(
        "{create} --name keeper --constraint node.hostname=={node} {IMAGE}"
    ))
    .await;
    let refused = cluster.run("task move keeper.1").await.unwrap_err();
    assert!(
        refused.contains("volume") && refused.contains("/data"),
        "{refused}"
    );
    let last = *cluster.numbers().await.last().unwrap();
    let drained = run(&format!("node drain --live {node}")).await;
    let expected = format!("counter.1 runs on {old} after a pause of ");
    assert!(drained.contains(&expected), "{drained}");
    assert!(
        drained.contains("keeper.1 does not keep its memory: "),
        "{drained}"
    );
    assert_eq!(cluster.has_moved(&node, last).await, old);

    // A task that cannot continue on its new node starts anew, like after any other failure.
    run(&format!("node activate {node}")).await;
    fs::write(dir.path().join("broken"), "").unwrap();
    let failed = cluster.run("task move counter.1").await.unwrap_err();
    let expected =
        format!("the task could not continue on node {node}: cannot continue from checkpoint");
    assert!(failed.contains(&expected), "{failed}");
    eventually("a new counter", async || {
        (cluster.numbers().await.first() == Some(&1)).then_some(())
    })
    .await;
    let tasks = run("service ps --no-trunc counter").await;
    assert!(tasks.contains("cannot continue from checkpoint"), "{tasks}");

    leave(&dir.path().join(cluster.node().await)).await;
    run("service rm counter keeper").await;
    cluster.stop().await;
}
