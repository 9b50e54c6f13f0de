//! The resolver's process: it obeys the daemon, and outlives it.

use std::{
    collections::{HashMap, HashSet},
    io,
    net::SocketAddr,
    os::{fd::AsFd as _, unix::net},
    path::Path,
    process::{self, ExitCode},
    sync::Arc,
    time::Duration,
};

use parking_lot::RwLock;
use prost::Message as _;
use skep_proto::skep::TableChanges;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::UnixStream,
    task::JoinSet,
    time::sleep,
};
use tokio_util::sync::CancellationToken;

use super::server::Server;
use crate::{
    Sandbox, Table,
    bridge::Protocol,
    files,
    plan::ipv6,
    relay::{self, Sockets},
    sandbox::{RESOLVER, RESOLVER_PORT},
    table::{Changed, Unreachable},
};

/// The time between two looks for a successor and for ended containers, while there is no daemon.
const INTERVAL: Duration = Duration::from_millis(100);

/// An order of the daemon, which follows its length. The answer is a line with an error, or an empty one.
#[derive(prost::Message)]
pub(super) struct Order {
    #[prost(message, optional)]
    pub(super) changes: Option<TableChanges>,
    /// A new or changed [`Sandbox`] as JSON.
    #[prost(string, optional)]
    pub(super) serve: Option<String>,
    /// The ID of a sandbox that has ended.
    #[prost(string, optional)]
    pub(super) forget: Option<String>,
    #[prost(message, optional)]
    pub(super) unreachable: Option<Unreachable>,
}

#[derive(Default)]
struct State {
    table: Arc<RwLock<Table>>,
    containers: HashMap<String, Container>,
    retire: CancellationToken,
}

struct Container {
    server: Arc<Server>,
    relayed_ports: HashSet<u16>,
    tasks: JoinSet<io::Result<()>>,
}

/// Runs the resolver. `pid_file` is the argument that the daemon has added to its command.
pub fn main(pid_file: &Path) -> ExitCode {
    // All containers depend on this process. An error means that it may not lower its score.
    let _ = std::fs::write("/proc/self/oom_score_adj", "-999");
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let Ok(runtime) = runtime else {
        return ExitCode::FAILURE;
    };
    runtime.block_on(async {
        let mut state = State::default();
        // This fails when the daemon ends.
        let _ = state.obey().await;
        while !state.containers.is_empty() {
            sleep(INTERVAL).await;
            if files::load(pid_file) != Some(process::id()) {
                state.retire.cancel();
            }
            state.containers.retain(|_, it| {
                while it.tasks.try_join_next().is_some() {}
                !it.tasks.is_empty() && !it.server.sandbox.read().has_ended()
            });
        }
    });
    ExitCode::SUCCESS
}

impl State {
    async fn obey(&mut self) -> io::Result<()> {
        let daemon = net::UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
        daemon.set_nonblocking(true)?;
        let mut daemon = UnixStream::from_std(daemon)?;
        loop {
            let mut bytes = vec![0; daemon.read_u64().await? as usize];
            daemon.read_exact(&mut bytes).await?;
            let order = Order::decode(&bytes[..])?;
            if let Some(changes) = order.changes {
                self.table.write().apply(changes, &mut Changed::default());
            }
            if let Some(nodes) = order.unreachable {
                let mut table = self.table.write();
                table.set_unreachable(nodes, &mut Changed::default());
            }
            if let Some(id) = order.forget {
                self.containers.remove(&id);
            }
            let served = order
                .serve
                .map_or(Ok(()), |json| self.serve(serde_json::from_str(&json)?));
            let refusal = served
                .err()
                .map(|it| format!("cannot start the DNS server: {it}"));
            daemon
                .write_all((refusal.unwrap_or_default() + "\n").as_bytes())
                .await?;
        }
    }

    fn serve(&mut self, sandbox: Sandbox) -> io::Result<()> {
        let mut container = match self.containers.remove(&sandbox.id) {
            Some(container) => container,
            None => self.listen(&sandbox)?,
        };
        let sockets = &container.server.sockets;
        for it in sandbox.relayed() {
            // Binding fails while the container has no IPv6 address. The daemon repeats the order when it has one.
            if !container.relayed_ports.contains(&it.port)
                && let Ok(socket) = sockets.listen(it.protocol, (ipv6(it.address), it.port).into())
            {
                // The address of the host name is known only after an engine has started the container.
                let server = Arc::clone(&container.server);
                let to = move || {
                    let host_address = server.sandbox.read().host_address;
                    (host_address.unwrap_or(it.address), it.target).into()
                };
                container.tasks.spawn(relay::serve(
                    it.protocol,
                    socket,
                    sockets.clone(),
                    to,
                    self.retire.clone(),
                ));
                container.relayed_ports.insert(it.port);
            }
        }
        let id = sandbox.id.clone();
        *container.server.sandbox.write() = sandbox;
        self.containers.insert(id, container);
        Ok(())
    }

    fn listen(&self, sandbox: &Sandbox) -> io::Result<Container> {
        let sockets = Sockets {
            namespace: Some(Arc::new(sandbox.open()?)),
            source: None,
        };
        let address = SocketAddr::from((RESOLVER, RESOLVER_PORT));
        let (udp, tcp) = (
            sockets.listen(Protocol::Udp, address)?,
            sockets.listen(Protocol::Tcp, address)?,
        );
        let server = Arc::new(Server {
            table: Arc::clone(&self.table),
            sandbox: RwLock::new(sandbox.clone()),
            sockets,
        });
        let mut tasks = JoinSet::new();
        tasks.spawn(Arc::clone(&server).datagrams(udp, self.retire.clone()));
        tasks.spawn(Arc::clone(&server).streams(tcp, self.retire.clone()));
        Ok(Container {
            server,
            relayed_ports: HashSet::new(),
            tasks,
        })
    }
}
