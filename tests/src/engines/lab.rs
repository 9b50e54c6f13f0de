//! A virtual network for engines and managers.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::{self, Command, Stdio},
    sync::{
        OnceLock,
        atomic::{AtomicU8, Ordering},
    },
};

use tempfile::TempDir;

use super::Engine;

/// The programs that this needs in addition to `dockerd`.
const PROGRAMS: [&str; 5] = ["docker", "ip", "nsenter", "unshare", "tar"];

/// The only program in the test image. It must be linked statically.
const BUSYBOX: &str = "/bin/busybox";

/// The archive with the files of the test image.
const LAYER: &str = "root.tar";

/// An installed version of the Docker engine.
#[derive(Clone, Debug)]
pub struct EngineVersion {
    /// A short name, for messages.
    pub name: String,
    /// The directory with its programs. `None` means the installed ones.
    pub programs: Option<PathBuf>,
}

/// Returns the available versions: the installed one, and those in the directories that `SKEP_ENGINES` lists,
/// separated by colons. Each directory contains `dockerd` and `containerd`.
pub fn engine_versions() -> Vec<EngineVersion> {
    let own = EngineVersion {
        name: "installed".to_owned(),
        programs: None,
    };
    let listed = env::var_os("SKEP_ENGINES").unwrap_or_default();
    let others = env::split_paths(&listed)
        .filter(|dir| dir.join("dockerd").exists())
        .map(|dir| EngineVersion {
            name: dir.display().to_string(),
            programs: Some(dir),
        });
    std::iter::once(own).chain(others).collect()
}

/// A network on this machine. Dropping it removes it.
pub struct Lab {
    bridge: String,
    /// The first three numbers of all addresses, such as `10.200.7`.
    prefix: String,
    dir: TempDir,
    /// The ID of the test image, and the archive from which engines load it.
    image: OnceLock<(String, PathBuf)>,
    engines: AtomicU8,
}

impl Lab {
    /// Creates a network. Managers can listen on [`Lab::manager_ip`] 1 to 9.
    ///
    /// If that is impossible on this machine, this prints the reason and returns `None`. With `SKEP_REQUIRE_ALL=1` it
    /// panics.
    pub fn open() -> Option<Self> {
        static COUNT: AtomicU8 = AtomicU8::new(0);
        if let Some(reason) = missing() {
            skep_skip::skip(&format!("stock engines cannot be tested: {reason}"));
            return None;
        }
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let lab = Self {
            bridge: format!("sk{}x{count}", process::id()),
            prefix: format!("10.{}.{}", 200 + count % 50, process::id() % 256),
            dir: TempDir::new().unwrap(),
            image: OnceLock::new(),
            engines: AtomicU8::new(20),
        };
        let bridge = &lab.bridge;
        ip(&format!("link add {bridge} type bridge"));
        for number in 1..10 {
            ip(&format!(
                "address add {}/24 dev {bridge}",
                lab.manager_ip(number)
            ));
        }
        ip(&format!("link set {bridge} up"));
        lab.forward("--insert");
        Some(lab)
    }

    /// Inserts or deletes a firewall rule that lets engines reach each other. Some machines filter the traffic on
    /// bridges. Errors are ignored, because other machines do not need this rule.
    fn forward(&self, action: &str) {
        let bridge = &self.bridge;
        let rule = format!("{action} FORWARD --in-interface {bridge} --out-interface {bridge}");
        let _ = Command::new("iptables")
            .arg("--wait")
            .args(rule.split(' '))
            .args(["--jump", "ACCEPT"])
            .stderr(Stdio::null())
            .status();
    }

    /// Returns an address on which a manager can listen.
    pub fn manager_ip(&self, number: u8) -> String {
        format!("{}.{number}", self.prefix)
    }

    /// Starts an engine with the test image. It is not in a swarm.
    pub fn engine(&self, version: &EngineVersion) -> Engine {
        let number = self.engines.fetch_add(1, Ordering::Relaxed);
        let name = format!("{}e{number}", self.bridge);
        let address = format!("{}.{number}", self.prefix);
        self.plug(&name, &address);
        let dir = self.dir.path().join(format!("e{number}"));
        let engine = Engine::start(version, name, &address, dir);
        match self.image.get() {
            Some((_, archive)) => {
                engine.docker(&["load", "--input", &archive.display().to_string()]);
            }
            None => {
                let _ = self.image.set(self.make_image(&engine));
            }
        }
        engine
    }

    /// Returns the ID of the test image, which has a shell. Engines never pull an image with an ID.
    pub fn image(&self) -> &str {
        &self.image.get().expect("an engine was started").0
    }

    /// Returns the path of the test image, as `docker save` has written it.
    pub fn archive(&self) -> &Path {
        &self.image.get().expect("an engine was started").1
    }

    /// Returns the files of the test image as a tar archive. It can be a layer of another image.
    pub fn layer(&self) -> Vec<u8> {
        fs::read(self.dir.path().join(LAYER)).unwrap()
    }

    /// Creates a network namespace and connects it to the bridge.
    fn plug(&self, name: &str, address: &str) {
        let Self { bridge, prefix, .. } = self;
        ip(&format!("netns add {name}"));
        ip(&format!(
            "link add {name} type veth peer name eth0 netns {name}"
        ));
        ip(&format!("link set {name} master {bridge} up"));
        ip(&format!("-n {name} address add {address}/24 dev eth0"));
        ip(&format!("-n {name} link set eth0 up"));
        ip(&format!("-n {name} link set lo up"));
        ip(&format!("-n {name} route add default via {prefix}.1"));
    }

    fn make_image(&self, engine: &Engine) -> (String, PathBuf) {
        let root = self.dir.path().join("root");
        fs::create_dir_all(root.join("bin")).unwrap();
        fs::copy(BUSYBOX, root.join("bin/busybox")).unwrap();
        for applet in [
            "sh", "cat", "echo", "env", "id", "kill", "ls", "sleep", "stat", "test",
        ] {
            std::os::unix::fs::symlink("busybox", root.join("bin").join(applet)).unwrap();
        }
        let root_archive = self.dir.path().join(LAYER);
        run(Command::new("tar")
            .arg("-C")
            .arg(&root)
            .arg("-cf")
            .arg(&root_archive)
            .arg("."));
        let id = engine.docker(&["import", &root_archive.display().to_string()]);
        let archive = self.dir.path().join("image.tar");
        engine.docker(&["save", "--output", &archive.display().to_string(), &id]);
        (id, archive)
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        self.forward("--delete");
        let _ = Command::new("ip")
            .args(["link", "delete", &self.bridge])
            .status();
    }
}

/// Returns the reason why this machine cannot run the tests, or `None`.
fn missing() -> Option<String> {
    if !rustix::process::geteuid().is_root() {
        return Some("this needs root".to_owned());
    }
    let path = env::var_os("PATH").unwrap_or_default();
    let found = |program: &str| env::split_paths(&path).any(|dir| dir.join(program).exists());
    for program in PROGRAMS.iter().chain(&["dockerd"]) {
        if !found(program) {
            return Some(format!("there is no {program}"));
        }
    }
    if !Path::new(BUSYBOX).exists() {
        return Some(format!("there is no static {BUSYBOX}"));
    }
    None
}

/// Runs an `ip` command that must succeed.
pub(super) fn ip(words: &str) {
    run(Command::new("ip").args(words.split(' ')));
}

/// Runs a command that must succeed. Returns its output.
pub(super) fn run(command: &mut Command) -> String {
    let output = command.output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {errors}");
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}
