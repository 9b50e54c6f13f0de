//! The interface to the overlay networks of a node, for its agent and its executor.

mod paths;
mod reachability;
mod watcher;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    net::Ipv4Addr,
    path::PathBuf,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use skep_model::table_digest::TableDigest;
use skep_proto::skep::{NetworkReport, OverlayNetwork, OverlayNode, TableChanges};
use tokio::{
    sync::watch,
    task::spawn_blocking,
    time::{Instant, sleep, timeout, timeout_at},
};

use self::paths::Paths;
use crate::{
    balancer::{self, SharedBalancer},
    bridge::{self, BridgeDriver},
    driver::{Driver, run_dir},
    files,
    host::HostRules,
    kernel::{namespace, netlink::Netlink},
    overlay::Overlay,
    peers,
    sandbox::{Attachment, Sandbox, Upstream},
    tunnel::{self, Tunnel},
};

/// The time between two searches for missing devices and rules.
const MEND_INTERVAL: Duration = Duration::from_secs(2);
/// How long a task waits for its network before the reason is reported.
const READY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a task waits for the nodes to withdraw it.
const WITHDRAW_TIMEOUT: Duration = Duration::from_secs(5);
const WITHDRAW_INTERVAL: Duration = Duration::from_millis(50);
/// The time in which a withdrawn task accepts the connections that were already on their way.
const DRAIN: Duration = Duration::from_millis(500);
/// How long a task waits for the proxy's connections. A WebSocket does not end by itself.
const PROXY_TIMEOUT: Duration = Duration::from_secs(4);
/// The same in a network with Docker engines, which confirm nothing. They wait as long for each other.
const DRAIN_WITH_ENGINES: Duration = Duration::from_secs(2);

/// The settings of a node's overlay networks.
pub struct Settings {
    /// The directory for the files that outlive a restart of the machine.
    pub state_dir: PathBuf,
    /// The bridge of the node.
    pub bridge: Arc<BridgeDriver>,
    /// The program and the arguments of a process that calls [`resolver::main`](crate::resolver::main).
    pub resolver: Vec<String>,
}

/// The overlay networks of a node. Clones share them. They keep working when the last clone is dropped.
#[derive(Clone)]
pub struct Networks(Arc<Shared>);

struct Shared {
    settings: Settings,
    public_key: Result<[u8; 32], String>,
    /// `None` while the node is not a member of a cluster.
    driver: Mutex<Option<Driver>>,
    /// The load balancers of the driver, by the IDs of their networks.
    balancers: Mutex<BTreeMap<String, Weak<SharedBalancer>>>,
    /// The networks in the table, or `None` without a table. It is sent after each change of the kernel.
    known: watch::Sender<Option<Vec<OverlayNetwork>>>,
    report: watch::Sender<NetworkReport>,
}

impl Networks {
    /// Checks the host. No device or rule is changed before [`Self::run`].
    ///
    /// # Errors
    /// The reason why this host cannot have overlay networks, with the remedy.
    pub fn new(settings: Settings) -> io::Result<Self> {
        Overlay::check()?;
        Ok(Self(Arc::new(Shared {
            public_key: tunnel::public_key(&run_dir(settings.bridge.name()))
                .map_err(|error| error.to_string()),
            settings,
            driver: Mutex::default(),
            balancers: Mutex::default(),
            known: watch::Sender::default(),
            report: watch::Sender::default(),
        })))
    }

    /// Returns the node's public key for encrypted networks.
    ///
    /// # Errors
    /// The reason why this host cannot encrypt, with the remedy.
    pub fn public_key(&self) -> Result<&[u8; 32], &String> {
        self.0.public_key.as_ref()
    }

    /// Takes over the networks of the last daemon, and keeps them intact until `stop` completes.
    pub async fn run(self, node_id: String, stop: impl Future<Output = ()>) {
        let shared = Arc::clone(&self.0);
        let opened = spawn_blocking(move || {
            let Settings {
                state_dir,
                bridge,
                resolver,
            } = &shared.settings;
            let mut driver = shared.driver.lock();
            shared.publish(driver.insert(Driver::open(
                node_id,
                state_dir,
                Arc::clone(bridge),
                resolver.clone(),
            )));
        });
        if opened.await.is_err() {
            return;
        }
        let mend = async {
            loop {
                sleep(MEND_INTERVAL).await;
                let _ = self.change(Driver::mend).await;
            }
        };
        let report = async {
            let mut paths = Paths::default();
            while let Ok(mut report) = self.with(|driver| Ok(driver.report())).await {
                report.problems.extend(paths.problems());
                self.0
                    .report
                    .send_if_modified(|old| std::mem::replace(old, report) != *old);
                sleep(MEND_INTERVAL).await;
                paths.probe(&self).await;
            }
        };
        tokio::select! {
            () = mend => {}
            () = report => {}
            _ = watcher::run(&self) => {}
            () = stop => {}
        }
        let _ = spawn_blocking(move || {
            *self.0.driver.lock() = None;
            self.0.known.send_replace(None);
        })
        .await;
    }

    /// Uses the driver on a thread that may block.
    async fn with<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Driver) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let shared = Arc::clone(&self.0);
        let stopped = || io::Error::other("the networks of this node have not started");
        spawn_blocking(move || work(shared.driver.lock().as_mut().ok_or_else(stopped)?)).await?
    }

    async fn change(&self, work: impl FnOnce(&mut Driver) + Send + 'static) -> io::Result<()> {
        let shared = Arc::clone(&self.0);
        self.with(move |driver| {
            work(driver);
            shared.publish(driver);
            Ok(())
        })
        .await
    }

    /// Applies messages of a manager. The node repeats by itself what the kernel refuses.
    ///
    /// # Errors
    /// When [`Self::run`] does not run. The next message must then be complete.
    pub async fn apply(&self, batch: Vec<TableChanges>) -> io::Result<()> {
        self.change(|driver| driver.apply(batch)).await
    }

    /// Withdraws the tasks that no longer serve according to these messages. It does not wait for other changes, and
    /// [`Self::apply`] must receive the same messages later.
    pub async fn withdraw(&self, batch: &[TableChanges]) {
        let mut endpoints = BTreeMap::<&str, Vec<_>>::new();
        for endpoint in batch.iter().flat_map(|changes| &changes.endpoints) {
            let of_network = endpoints.entry(&endpoint.network_id).or_default();
            of_network.push(endpoint.clone());
        }
        let withdrawals = Vec::from_iter(endpoints.into_iter().filter_map(|(id, endpoints)| {
            let shared = self.0.balancers.lock().get(id)?.upgrade()?;
            Some(spawn_blocking(move || {
                balancer::withdraw(&shared, &endpoints)
            }))
        }));
        for withdrawal in withdrawals {
            let _ = withdrawal.await;
        }
    }

    /// Returns the digest of the table. There is none for the table that an earlier daemon has left, because that daemon
    /// may have ended before the kernel and the name server had all of it.
    pub async fn digest(&self) -> Option<TableDigest> {
        let digest = self.with(|driver| {
            Ok(driver
                .has_received
                .then(|| TableDigest::of(&driver.table.whole())))
        });
        digest.await.ok()?
    }

    /// Returns the networks in the table, or `None` while there is no table.
    pub fn known(&self) -> watch::Receiver<Option<Vec<OverlayNetwork>>> {
        self.0.known.subscribe()
    }

    /// Returns the newest report for the managers.
    pub fn report(&self) -> watch::Receiver<NetworkReport> {
        self.0.report.subscribe()
    }

    /// Waits until a task can join a network, and returns its address.
    ///
    /// # Errors
    /// The reason why it cannot after ten seconds.
    pub async fn attachment(&self, network_id: &str, task_id: &str) -> io::Result<Attachment> {
        let (mut changes, deadline) = (self.known(), Instant::now() + READY_TIMEOUT);
        loop {
            let (network_id, task_id) = (network_id.to_owned(), task_id.to_owned());
            let found = self
                .with(move |driver| driver.attachment(&network_id, &task_id))
                .await;
            if found.is_ok() || timeout_at(deadline, changes.changed()).await.is_err() {
                return found;
            }
        }
    }

    /// Creates the interface `name` on the host, for a Docker engine to move into a container.
    ///
    /// # Errors
    /// When the network is gone, or the kernel refuses.
    pub async fn create_interface(&self, attachment: Attachment, name: String) -> io::Result<()> {
        self.with(move |driver| {
            driver.release(&attachment);
            let overlay = driver
                .overlays
                .get(&attachment.network_id)
                .ok_or(io::ErrorKind::NotFound)?;
            overlay.create_port(
                attachment.address.addr(),
                &name,
                &fs::File::open(namespace::OWN)?,
            )
        })
        .await
    }

    /// Removes an interface of [`Self::create_interface`] if it is on the host.
    ///
    /// # Errors
    /// When the kernel refuses.
    pub async fn remove_interface(name: String) -> io::Result<()> {
        spawn_blocking(move || Netlink::open()?.remove(&name)).await?
    }

    /// Gives a container its interfaces, its routes and its name server. It keeps the networks that it has.
    ///
    /// # Errors
    /// When the kernel refuses, or the name server cannot be started. The caller must [`Self::detach`] it.
    pub async fn attach(&self, sandbox: Sandbox) -> io::Result<()> {
        self.with(|driver| {
            if sandbox.upstream != Upstream::Engine {
                sandbox.attachments.iter().for_each(|it| driver.release(it));
            }
            driver.attach(sandbox)
        })
        .await
    }

    /// Disconnects a container from one network, or from all after its end.
    pub async fn detach(&self, id: String, network_id: Option<String>) {
        // A driver that starts later notices the end of the container itself.
        let _ = self
            .change(move |driver| driver.detach(&id, network_id.as_deref()))
            .await;
    }

    /// Waits until no node sends new connections to a task, and the proxy has closed its own. Both waits are limited.
    pub async fn withdrawn(&self, task_id: &str, addresses: &[(String, Ipv4Addr)]) {
        let deadline = Instant::now() + WITHDRAW_TIMEOUT;
        for (network_id, address) in addresses {
            if timeout_at(deadline, self.confirmed(network_id, *address))
                .await
                .is_err()
            {
                tracing::warn!(
                    task_id,
                    network_id,
                    "not all nodes have confirmed the withdrawal of a task"
                );
                return;
            }
        }
        let ids = Vec::from_iter(addresses.iter().map(|it| it.0.clone()));
        let has_engines = self.with(move |driver| {
            Ok(ids
                .iter()
                .any(|id| balancers(driver, id).values().any(|it| it.engine)))
        });
        sleep(if has_engines.await.unwrap_or(false) {
            DRAIN_WITH_ENGINES
        } else {
            DRAIN
        })
        .await;
        let _ = timeout(PROXY_TIMEOUT, self.released_by_proxy(addresses)).await;
    }

    /// Waits until the proxy has closed its connections to a task. It would otherwise send more requests through them.
    async fn released_by_proxy(&self, addresses: &[(String, Ipv4Addr)]) -> io::Result<()> {
        let addresses = addresses.to_vec();
        let found = self.with(move |driver| driver.behind_proxy(&addresses));
        let Some(server) = found.await? else {
            return Ok(());
        };
        let server = Arc::new(server);
        loop {
            let server = Arc::clone(&server);
            if !spawn_blocking(move || server.has_clients()).await?? {
                return Ok(());
            }
            sleep(WITHDRAW_INTERVAL).await;
        }
    }

    /// Asks the nodes of a network until each has confirmed or left. Fails if this node does not have the network.
    async fn confirmed(&self, network_id: &str, task: Ipv4Addr) -> io::Result<()> {
        let id = network_id.to_owned();
        let (socket, mut waiting) = self
            .with(move |driver| {
                let overlay = driver.overlays.get(&id).ok_or(io::ErrorKind::NotFound)?;
                let socket = peers::bind(&overlay.namespace, overlay.layout.balancer, 0)?;
                Ok((
                    socket,
                    BTreeSet::from_iter(
                        balancers(driver, &id)
                            .into_iter()
                            .filter(|it| !it.1.engine)
                            .map(|it| it.0),
                    ),
                ))
            })
            .await?;
        while !waiting.is_empty() {
            peers::ask(&socket, &mut waiting, task, 0, WITHDRAW_INTERVAL).await;
            let id = network_id.to_owned();
            let present = self.with(move |driver| Ok(balancers(driver, &id))).await?;
            waiting.retain(|it| present.contains_key(it));
        }
        Ok(())
    }
}

impl Shared {
    fn publish(&self, driver: &Driver) {
        let overlays = driver.overlays.iter();
        let balancers = overlays.map(|(id, it)| (id.clone(), Arc::downgrade(&it.balancer)));
        *self.balancers.lock() = balancers.collect();
        let networks = driver.table.networks.values().map(|it| it.spec.clone());
        self.known
            .send_replace((!driver.table.nodes.is_empty()).then(|| networks.collect()));
    }
}

/// Returns the load balancers of a network that can answer, with their nodes.
fn balancers(driver: &Driver, network_id: &str) -> BTreeMap<Ipv4Addr, OverlayNode> {
    let Some(network) = driver.table.networks.get(network_id) else {
        return BTreeMap::new();
    };
    let nodes = driver.table.nodes.values().filter(|it| !it.down);
    let nodes = nodes.filter(|it| !(network.spec.encrypted && it.public_key.is_empty()));
    nodes
        .filter_map(|node| Some((network.balancer(&node.id)?, node.clone())))
        .collect()
}

/// Removes all devices, rules and namespaces of a daemon that is gone for good. `identity` is that of its
/// [`BridgeDriver`]. Blocks.
///
/// # Errors
/// When the kernel refuses. The call can be repeated.
pub fn remove(identity: &str) -> io::Result<()> {
    let name = bridge::name(identity);
    let dir = run_dir(&name);
    if dir.exists() {
        Overlay::find(&dir).try_for_each(|(_, overlay)| overlay.remove())?;
        Tunnel::new(dir.clone()).remove()?;
        HostRules::default().load(&name, None)?;
        files::optional(fs::remove_dir_all(dir))?;
    }
    bridge::remove(&name)
}
