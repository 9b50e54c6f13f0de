//! Runs the commands in `docs/by-hand.md`, line by line. Only ports, directories, the token
//! and the names of nodes are different.
//!
//! Commands that run containers need an engine that can pull `nginx`. `SKEP_TEST_DOCKER` names its socket.

use std::{
    env,
    io::{self, BufRead, Cursor, Write},
    os::unix::process::ExitStatusExt as _,
    sync::{Arc, Mutex},
};

use skep_security::{Identity, Role};
use swarmctl::{Exit, Io, run_with};
use tokio_rustls::rustls::pki_types::{CertificateDer, pem::PemObject as _};

use super::*;

const TOUR: &str = include_str!("../../../docs/by-hand.md");

/// Returns the commands in the shell blocks under `heading`, one per line.
fn commands(heading: &str) -> Vec<String> {
    let (_, section) = TOUR.split_once(heading).unwrap();
    let section = section.split("\n## ").next().unwrap();
    let blocks = section.split("```sh\n").skip(1);
    blocks
        .map(|block| block.split("\n```").next().unwrap().replace("\\\n", ""))
        .flat_map(|block| block.lines().map(str::to_owned).collect::<Vec<_>>())
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .collect()
}

/// Returns the engine that runs the containers. If there is none, prints the reason.
async fn engine() -> Option<String> {
    let skip = |why: &str| {
        skep_skip::excuse(
            skep_skip::Excuse::PublicImage,
            &format!("its containers: {why}"),
        );
        None
    };
    let Ok(socket) = env::var("SKEP_TEST_DOCKER") else {
        return skip("SKEP_TEST_DOCKER names no engine's socket");
    };
    let host = format!("unix://{socket}");
    let has_image = async |verb: &[&str]| {
        let mut docker = Command::new("docker");
        docker.args(["--host", &host]).args(verb).arg("nginx:1.27");
        let done = docker.output().await;
        done.is_ok_and(|done| done.status.success())
    };
    if !has_image(&["image", "inspect"]).await && !has_image(&["pull"]).await {
        return skip("its engine cannot pull nginx:1.27");
    }
    Some(host)
}

#[derive(Clone, Default)]
pub(super) struct Buffer(Arc<Mutex<Vec<u8>>>);

impl Write for Buffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Buffer {
    pub(super) fn text(&self) -> String {
        String::from_utf8_lossy(&self.0.lock().unwrap()).into_owned()
    }
}

/// Runs `swarmctl` against the manager with this state directory. Returns its output, then its notes and errors.
pub(super) async fn swarmctl(state: &Path, line: &str) -> Result<String, String> {
    let (out, err) = (Buffer::default(), Buffer::default());
    let mut io = Io {
        out: Box::new(out.clone()),
        err: Box::new(err.clone()),
        out_is_terminal: false,
        err_is_terminal: false,
        columns: None,
        colours: false,
        input: None,
    };
    let socket = socket(state).display().to_string();
    let words = ["swarmctl", "--socket", &socket].into_iter();
    let words = words.chain(line.split(' ')).map(Into::into);
    let exit = timeout(TIMEOUT, Box::pin(run_with(words, &mut io))).await;
    let text = out.text() + &err.text();
    eprintln!("$ swarmctl {line}\n{text}");
    match exit {
        Ok(Exit::Ok) => Ok(text),
        _ => Err(text),
    }
}

/// The machines of a reader who follows the page.
struct Reader {
    engine: Option<String>,
    /// The address of the first manager.
    addr: String,
    manager: Option<Manager>,
    /// The node that has joined.
    node: Option<Child>,
    /// This field must come last, so that it is dropped last.
    dir: Dir,
}

impl Reader {
    fn state_dir(&self, machine: &str) -> PathBuf {
        self.dir.path().join(machine)
    }

    /// Returns a command for `swarmd` with these arguments, on one of the machines.
    fn swarmd(&self, machine: &str, args: &[String]) -> Command {
        let mut command = swarmd();
        command.args(args);
        // These options are not part of the page.
        command
            .env("SWARM_STATE_DIR", self.state_dir(machine))
            .env("SWARM_LISTEN_CONTROL_API", socket(&self.state_dir(machine)))
            .env("SWARM_HOSTNAME", machine);
        if machine == "node" {
            command.env("SWARM_LISTEN_REMOTE_API", "127.0.0.1:0");
            if let Some(engine) = &self.engine {
                command
                    .env("SWARM_EXECUTOR", "docker")
                    .env("SWARM_DOCKER_HOST", engine);
            }
        }
        command
    }

    async fn start_manager(&mut self, args: &[String]) {
        let command = self.swarmd("manager", args);
        self.manager = Some(Manager::spawn(&self.state_dir("manager"), command).await);
    }

    /// Runs `swarmctl` on the machine of the manager. With `-f`, it is stopped after its first
    /// output.
    async fn swarmctl(&self, args: &[String], input: &str) -> String {
        let (out, err) = (Buffer::default(), Buffer::default());
        let mut io = Io {
            out: Box::new(out.clone()),
            err: Box::new(err.clone()),
            out_is_terminal: false,
            err_is_terminal: false,
            columns: None,
            colours: false,
            input: Some(Box::new(Cursor::new(input.to_owned())) as Box<dyn BufRead + Send>),
        };
        let socket = socket(&self.state_dir("manager")).display().to_string();
        let start = ["swarmctl", "--socket", &socket].map(str::to_owned);
        let words = start.iter().chain(args).map(Into::into);
        let run = Box::pin(run_with(words, &mut io));
        if args.iter().any(|word| word == "-f") {
            tokio::select! {
                exit = run => panic!("{args:?} ended: {exit:?}: {}", err.text()),
                () = eventually("a line", async || (!out.text().is_empty()).then_some(())) => {}
            }
        } else {
            let exit = timeout(TIMEOUT, run).await;
            assert_eq!(exit, Ok(Exit::Ok), "{args:?}: {}", err.text());
        }
        out.text()
    }

    async fn join_token(&self) -> String {
        let args = ["cluster", "join-token", "-q", "worker"].map(str::to_owned);
        self.swarmctl(&args, "").await.trim().to_owned()
    }

    /// Runs one line of the page.
    async fn run(&mut self, line: &str) {
        let mut words = shlex::split(line).unwrap();
        for word in &mut words {
            *word = match word.as_str() {
                "10.0.0.1:4242" => self.addr.clone(),
                "SWMTKN-1-…" => self.join_token().await,
                "NODE" => "node".to_owned(),
                "./nginx.conf" => {
                    let path = self.dir.path().join("nginx.conf");
                    fs::write(&path, "events {}\nhttp { server { listen 80; } }\n").unwrap();
                    path.display().to_string()
                }
                _ => continue,
            };
        }
        let is_joining = line.contains("--join-addr");
        if let Some(at) = words.iter().position(|word| word == "/var/lib/swarmd") {
            let machine = if is_joining { "node" } else { "manager" };
            words[at] = self.state_dir(machine).display().to_string();
        }
        let (program, args) = words.split_first().unwrap();
        match (program.as_str(), args) {
            ("swarmd", [leave]) if leave == "leave" => {
                let done = output(self.swarmd("node", args)).await;
                assert!(done.status.success(), "{done:?}");
                let node = self.node.as_mut().unwrap().wait();
                let status = timeout(TIMEOUT, node).await.unwrap().unwrap();
                assert!(status.success() && status.signal().is_none(), "{status}");
            }
            ("swarmd", _) if is_joining => {
                let mut command = self.swarmd("node", args);
                command.stdout(Stdio::null()).stderr(Stdio::inherit());
                self.node = Some(command.spawn().unwrap());
                let manager = self.manager.as_ref().unwrap();
                eventually("the node", async || {
                    let nodes = manager.nodes().await;
                    let described = nodes.iter().filter(|node| node.description.is_some());
                    (described.count() == 2).then_some(())
                })
                .await;
            }
            ("swarmd", _) => self.start_manager(args).await,
            ("swarmctl", [cluster, unlock]) if cluster == "cluster" && unlock == "unlock" => {
                let args_of_key = ["cluster", "unlock-key", "-q"].map(str::to_owned);
                let key = self.swarmctl(&args_of_key, "").await;
                self.manager.take().unwrap().stop().await;
                let state_dir = self.state_dir("manager").display().to_string();
                let again = ["--state-dir", &state_dir, "--listen-remote-api", &self.addr];
                let mut command = self.swarmd("manager", &again.map(str::to_owned));
                command.stdout(Stdio::null()).stderr(Stdio::inherit());
                let child = command.spawn().unwrap();
                let socket = socket(&self.state_dir("manager"));
                eventually("the locked manager", async || {
                    Client::connect(&socket).await.ok()
                })
                .await;
                self.swarmctl(args, &key).await;
                let dir = self.state_dir("manager");
                let manager = Manager { dir, child };
                manager.addr().await;
                self.manager = Some(manager);
            }
            ("swarmctl", _) => {
                self.swarmctl(args, "").await;
                if args.iter().any(|word| word == "promote") {
                    // The node must become a manager before it can be demoted.
                    let manager = self.manager.as_ref().unwrap();
                    eventually("the second manager", async || {
                        let nodes = manager.nodes().await;
                        let managers = nodes.iter().filter(|node| node.manager_status.is_some());
                        (managers.count() == 2).then_some(())
                    })
                    .await;
                }
                if args.iter().any(|word| word == "demote") {
                    // A node refuses to leave in the middle of a promotion.
                    let path = self.state_dir("node").join("certificates/swarm-node.crt");
                    eventually("the certificate of a worker", async || {
                        let certificate = CertificateDer::from_pem_file(&path).ok()?;
                        (Identity::from_der(&certificate).ok()?.role == Role::Worker).then_some(())
                    })
                    .await;
                }
            }
            ("printf", [input, pipe, swarmctl, args @ ..]) if pipe == "|" => {
                assert_eq!(swarmctl, "swarmctl", "{line}");
                self.swarmctl(args, input).await;
            }
            _ => panic!("the tour has a command that this test does not know: {line}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_commands_of_the_tour_work_as_they_are_printed() {
    let reserved = ReservedPort::on_loopback().unwrap();
    let addr = reserved.to_string();
    let mut reader = Reader {
        dir: Dir::new(),
        engine: engine().await,
        addr,
        manager: None,
        node: None,
    };
    let commands = commands("\n## The commands\n");
    assert!(commands.len() > 20, "{commands:?}");
    for line in &commands {
        let is_of_containers = line.ends_with(" web") || line.contains("--name web");
        if is_of_containers && reader.engine.is_none() {
            eprintln!("skipped, since it needs a Docker engine: {line}");
            continue;
        }
        println!("{line}");
        reader.run(line).await;
    }
    let manager = reader.manager.take().unwrap();
    assert_eq!(manager.nodes().await.len(), 1, "the node has left");
    manager.stop().await;
}
