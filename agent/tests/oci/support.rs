//! Helpers: a store with an image, an executor, and tasks.

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
    time::Duration,
};

use futures_util::StreamExt as _;
use skep_agent::{
    Dependencies, end_leftovers,
    executor::{
        Controller, Executor, TaskContext, TaskRecord,
        oci::{self, OciExecutor, Settings},
        process::{Launcher, ProcessExecutor},
    },
};
use skep_images::Store;
use skep_proto::v1::{self, LogSubscriptionOptions, task_spec::Runtime};
use tempfile::TempDir;

/// The timeout of a test's steps. It is long because the machine can be busy.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
/// The test image. No registry has it.
pub(crate) const IMAGE: &str = "registry.invalid/skep-test:busybox";
const BUSYBOX: [&str; 2] = ["/usr/bin/busybox", "/bin/busybox"];
const RUNC: [&str; 2] = ["/usr/sbin/runc", "/usr/bin/runc"];

/// An executor with the test image.
pub(crate) struct Bench {
    pub(crate) executor: OciExecutor,
    pub(crate) dependencies: Dependencies,
    pub(crate) dir: TempDir,
}

fn first(paths: [&'static str; 2]) -> Option<&'static str> {
    paths.into_iter().find(|path| Path::new(path).exists())
}

/// Returns the directory with the program `criu`, if it is not in `PATH`.
fn criu() -> Option<PathBuf> {
    std::env::var_os("SKEP_CRIU").map(PathBuf::from)
}

/// Returns another executor for the bench with this directory.
pub(crate) async fn checkpoint_executor(dir: &Path) -> OciExecutor {
    executor(dir, first(RUNC).map(PathBuf::from)).await
}

/// Returns an executor whose containers can have checkpoints. If that is impossible, this prints the reason and returns
/// `None`.
pub(crate) async fn checkpoint_bench() -> Option<Bench> {
    let Some(runc) = first(RUNC) else {
        skip("there is no runc");
        return None;
    };
    let bench = bench_with(Some(runc.into())).await?;
    let mut description = v1::NodeDescription {
        engine: Some(v1::EngineDescription::default()),
        ..Default::default()
    };
    bench.executor.describe(&mut description);
    match skep_model::executor::checkpoints(&description) {
        Ok(()) => Some(bench),
        Err(why) => {
            skep_skip::skip_without_criu(why);
            None
        }
    }
}

pub(crate) use skep_skip::skip;

/// Returns an executor with the built-in runtime. If that is impossible, this prints the reason and returns `None`.
pub(crate) async fn bench() -> Option<Bench> {
    bench_with(None).await
}

/// Returns executors with all runtimes that this host has.
pub(crate) async fn benches() -> Vec<Bench> {
    let mut benches: Vec<_> = bench().await.into_iter().collect();
    match first(RUNC) {
        Some(runc) => benches.extend(bench_with(Some(runc.into())).await),
        None => skip("there is no runc"),
    }
    benches
}

/// Returns an executor whose runtime is a shell script. The script gets the path of runc in `$runc`.
pub(crate) async fn scripted_bench(dir: &Path, script: &str) -> Option<Bench> {
    let Some(runc) = first(RUNC) else {
        skip("there is no runc");
        return None;
    };
    let path = dir.join("runc");
    fs::write(&path, format!("#!/bin/sh\nrunc={runc}\n{script}")).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    bench_with(Some(path)).await
}

async fn bench_with(runtime: Option<PathBuf>) -> Option<Bench> {
    if let Err(why) = oci::check() {
        skip(&why);
        return None;
    }
    let Some(busybox) = first(BUSYBOX) else {
        skip("there is no busybox to make an image of");
        return None;
    };
    let dir = tempfile::tempdir().unwrap();
    let executor = executor(dir.path(), runtime).await;
    let images = dir.path().join("images");
    let store = Store::open(&images, skep_images::Settings::default());
    store
        .await
        .unwrap()
        .load(&archive(dir.path(), busybox))
        .await
        .unwrap();
    Some(Bench {
        executor,
        dependencies: Dependencies::default(),
        dir,
    })
}

pub(crate) async fn executor(dir: &Path, runtime: Option<PathBuf>) -> OciExecutor {
    let state_dir = dir.to_owned();
    let images = dir.join("images");
    let images = Store::open(&images, skep_images::Settings::default());
    let settings = Settings {
        plugin_dirs: Vec::new(),
        launcher: Launcher {
            program: env!("CARGO_BIN_EXE_skep-launch").into(),
            args: vec!["monitor".to_owned()],
        },
        runtime,
        criu: criu(),
        state_dir,
        subnet: None,
    };
    OciExecutor::new(settings, images.await.unwrap(), ProcessExecutor::default()).unwrap()
}

/// Creates an archive of the test image, as `docker save` does. Returns its path.
fn archive(dir: &Path, busybox: &str) -> PathBuf {
    let architecture = match std::env::consts::ARCH {
        "aarch64" => "arm64",
        _ => "amd64",
    };
    let script = r#"
        mkdir -p "$1/root/bin" "$1/root/etc" "$1/root/tmp" "$1/root/data" "$1/image"
        cp "$2" "$1/root/bin/busybox"
        for name in sh cat stat id hostname mount sleep touch rm ls echo unshare grep ps env head dd kill nc ip; do
            ln "$1/root/bin/busybox" "$1/root/bin/$name"
        done
        echo from-image > "$1/root/data/file"
        printf 'root:x:0:0::/root:/bin/sh\nweb:x:7:8::/home/web:/bin/sh\n' > "$1/root/etc/passwd"
        printf 'root:x:0:\nweb:x:8:\nstaff:x:50:web\n' > "$1/root/etc/group"
        # The same files make the same image on every node.
        tar -C "$1/root" --owner=0 --group=0 --mtime=@0 --sort=name -cf "$1/image/layer.tar" .
        layer=$(sha256sum "$1/image/layer.tar" | cut -d' ' -f1)
        printf '{"architecture":"%s","os":"linux","config":{"Env":["PATH=/bin","FROM=image"],"Cmd":["echo","hello"],"Volumes":{"/state":{}}},"rootfs":{"type":"layers","diff_ids":["sha256:%s"]}}' \
            "$4" "$layer" > "$1/image/config.json"
        config=$(sha256sum "$1/image/config.json" | cut -d' ' -f1)
        mv "$1/image/config.json" "$1/image/$config.json"
        printf '[{"Config":"%s.json","RepoTags":["%s"],"Layers":["layer.tar"]}]' \
            "$config" "$3" > "$1/image/manifest.json"
        tar -C "$1/image" -cf "$1/image.tar" .
        rm -r "$1/root" "$1/image"
    "#;
    let made = Command::new("sh")
        .args(["-ec", script, "sh"])
        .arg(dir)
        .args([busybox, IMAGE, architecture])
        .output()
        .unwrap();
    assert!(made.status.success(), "{made:?}");
    dir.join("image.tar")
}

/// Waits until the condition holds.
pub(crate) async fn until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let start = tokio::time::Instant::now();
    while !condition().await {
        assert!(start.elapsed() < TIMEOUT, "timed out: {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

impl Drop for Bench {
    fn drop(&mut self) {
        if let Err(error) = end_leftovers(self.dir.path()) {
            eprintln!("leftovers of a test: {error}");
        }
    }
}

impl Bench {
    /// A task that runs `line` in a shell.
    pub(crate) fn shell(&self, line: &str) -> TaskContext {
        self.task(|_, spec| spec.command = ["sh", "-c", line].map(str::to_owned).into())
    }

    /// A task with the test image.
    pub(crate) fn task(
        &self,
        change: impl FnOnce(&mut v1::Task, &mut v1::ContainerSpec),
    ) -> TaskContext {
        let mut task = v1::Task {
            id: skep_proto::id::random(),
            service_id: skep_proto::id::random(),
            node_id: skep_proto::id::random(),
            slot: 1,
            ..Default::default()
        };
        task.service_annotations_mut().name = "test".to_owned();
        let mut spec = v1::ContainerSpec {
            image: IMAGE.to_owned(),
            stop_grace_period: Some(skep_proto::Duration {
                seconds: 30,
                nanos: 0,
            }),
            ..Default::default()
        };
        change(&mut task, &mut spec);
        task.spec_mut().runtime = Some(Runtime::Container(spec));
        TaskContext {
            dir: self.dir.path().join("worker/tasks").join(&task.id),
            task: Arc::new(task),
            record: TaskRecord::in_memory(),
            state_dir: self.dir.path().to_owned(),
            dependencies: self.dependencies.clone(),
        }
    }

    pub(crate) fn controller(&self, task: &TaskContext) -> Box<dyn Controller> {
        self.executor.controller(task.clone()).unwrap()
    }

    /// Starts the container of a task. Returns its controller.
    pub(crate) async fn started(&self, task: &TaskContext) -> Box<dyn Controller> {
        let mut controller = self.controller(task);
        controller.prepare().await.unwrap();
        controller.start().await.unwrap();
        controller
    }

    /// Returns the log of a task.
    pub(crate) async fn logs(&self, task: &TaskContext) -> String {
        let lines = self.executor.logs(task, LogSubscriptionOptions::default());
        let lines = lines
            .unwrap()
            .map(|line| String::from_utf8(line.unwrap().data.into()).unwrap());
        tokio::time::timeout(TIMEOUT, lines.collect())
            .await
            .unwrap()
    }

    /// Runs a task to its end and removes it. Returns its log.
    pub(crate) async fn output(&self, task: &TaskContext) -> String {
        let mut controller = self.started(task).await;
        let exit = tokio::time::timeout(TIMEOUT, controller.wait()).await;
        let exit = exit.unwrap().unwrap();
        let text = self.logs(task).await;
        assert!(exit.is_success(), "{exit:?} {text}");
        controller.remove().await.unwrap();
        self.assert_clean(task);
        text
    }

    /// Checks that a removed task has left nothing behind but its directory, which belongs to the agent.
    pub(crate) fn assert_clean(&self, task: &TaskContext) {
        let id = &task.task.id;
        let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
        assert!(!mounts.contains(id.as_str()), "a mount is left");
        for dir in ["/run", "/dev/shm"] {
            assert!(
                !Path::new(dir).join(format!("skep-{id}")).exists(),
                "secrets are left"
            );
        }
        let found = Command::new("find")
            .args(["/run/skep", "/sys/fs/cgroup", "-name", id])
            .output()
            .unwrap();
        assert!(
            found.stdout.is_empty(),
            "{}",
            String::from_utf8_lossy(&found.stdout)
        );
    }
}
