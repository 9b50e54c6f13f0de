//! Keeps the port for users as its record says, and ends the connections of those who have lost their rights.

use std::{
    collections::HashMap,
    fmt,
    future::pending,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
    time::{Duration, SystemTime},
};

use futures_util::{FutureExt as _, StreamExt as _, future::BoxFuture};
use skep_keys::{Key, Purpose};
use skep_model::{caller::Visitor, user::PORT_RECORD};
use skep_proto::{
    skep::{User, UserPort},
    v1::Secret,
};
use skep_security::{UserStream, user_incoming};
use tokio::{
    net::{TcpListener, TcpSocket},
    sync::Semaphore,
    task::JoinSet,
    time::{Instant, sleep},
};
use tracing::{info, warn};

use super::{
    admission::{Admission, Admitted},
    calls, record, verify,
};
use crate::server::BoxedApi;

/// The time between two looks at the record of the port, and at that of a connected user.
const LOOK: Duration = Duration::from_millis(400);

/// The time after which a manager that is not up to date ends all connections. It cannot know who was removed.
const MAX_OUTAGE: Duration = Duration::from_secs(10);

/// The number of connections of one user, and of its calls that are being answered.
const MAX_CONNECTIONS: usize = 64;
const MAX_CALLS: usize = 64;

/// The number of connections that wait in the kernel.
const BACKLOG: u32 = 4096;

/// Serves the Docker API on the connection of a user, until the client closes it.
#[derive(Clone)]
pub struct DockerApi(Arc<dyn Fn(UserStream, Visitor) -> BoxFuture<'static, ()> + Send + Sync>);

impl DockerApi {
    /// Uses `serve` for each connection.
    pub fn new(
        serve: impl Fn(UserStream, Visitor) -> BoxFuture<'static, ()> + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(serve))
    }
}

impl fmt::Debug for DockerApi {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DockerApi").finish_non_exhaustive()
    }
}

/// The permits for the calls of one user.
struct Budget(Arc<Semaphore>);

/// The port of one manager.
#[derive(Clone)]
pub(crate) struct Port {
    pub admission: Arc<Admission>,
    /// The layers of the control socket.
    pub api: BoxedApi,
    pub docker_api: Option<DockerApi>,
    /// The address of the port for nodes.
    pub nodes_ip: IpAddr,
}

impl Port {
    /// Never returns.
    pub(crate) async fn run(self) {
        loop {
            let wanted = self.wanted();
            let serve = async {
                match &wanted {
                    Some((port, key)) => self.open(*port, key).await,
                    None => pending().await,
                }
            };
            let change = async {
                while self.wanted() == wanted {
                    sleep(LOOK).await;
                }
            };
            tokio::select! {
                () = serve => {}
                () = change => {}
            }
        }
    }

    fn wanted(&self) -> Option<(u16, Key)> {
        let snapshot = self.admission.manager.snapshot();
        let settings = record::<UserPort>(&snapshot, PORT_RECORD)?;
        let port = u16::try_from(settings.port)
            .ok()
            .filter(|port| *port != 0)?;
        let key = snapshot.get::<Secret>(&settings.secret_id)?.spec().data[..].try_into();
        Some((port, Key(key.ok()?)))
    }

    /// Serves the port as soon as it is free.
    async fn open(&self, port: u16, key: &Key) {
        let mut has_warned = false;
        let (listener, config) = loop {
            let config = skep_keys::server_config(key).map_err(io::Error::other);
            match self
                .listen(port)
                .and_then(|listener| Ok((listener, config?)))
            {
                Ok(opened) => break opened,
                Err(_) if has_warned => {}
                Err(error) => warn!(port, %error, "cannot serve users; trying again"),
            }
            has_warned = true;
            sleep(LOOK).await;
        };
        info!(port, "serving users");
        let admission = self.admission.clone();
        let mut incoming = user_incoming(listener, config, move |stream| {
            admission.clone().admit(stream).boxed()
        });
        let (mut connections, mut budgets) =
            (JoinSet::new(), HashMap::<String, Arc<Budget>>::new());
        while let Some(admitted) = incoming.next().await {
            while connections.try_join_next().is_some() {}
            let Ok(Some(admitted)) = admitted else {
                continue;
            };
            // Each connection has a clone, so the count of clones is that of the connections.
            budgets.retain(|_, budget| Arc::strong_count(budget) > 1);
            let budget = budgets.entry(admitted.visitor.name.clone());
            let budget =
                budget.or_insert_with(|| Arc::new(Budget(Semaphore::new(MAX_CALLS).into())));
            if Arc::strong_count(budget) <= MAX_CONNECTIONS {
                connections.spawn(self.clone().serve(admitted, budget.clone()));
            }
        }
    }

    /// Listens on all addresses, unless the cluster is only for this machine.
    fn listen(&self, port: u16) -> io::Result<TcpListener> {
        let bind = |ip: IpAddr| {
            let socket = if ip.is_ipv4() {
                TcpSocket::new_v4()
            } else {
                TcpSocket::new_v6()
            }?;
            socket.set_reuseaddr(true)?;
            if ip.is_ipv6() {
                rustix::net::sockopt::set_ipv6_v6only(&socket, false)?;
            }
            socket.bind(SocketAddr::new(ip, port))?;
            socket.listen(BACKLOG)
        };
        match self.nodes_ip.is_loopback() {
            true => bind(self.nodes_ip),
            false => {
                bind(Ipv6Addr::UNSPECIFIED.into()).or_else(|_| bind(Ipv4Addr::UNSPECIFIED.into()))
            }
        }
    }

    async fn serve(self, admitted: Admitted, budget: Arc<Budget>) {
        let Admitted {
            stream,
            purpose,
            visitor,
            user,
        } = admitted;
        let calls = async {
            match (purpose, &self.docker_api) {
                (Purpose::Control, _) => {
                    calls::serve(stream, &visitor, self.api.clone(), budget.0.clone()).await
                }
                (_, Some(DockerApi(serve))) => serve(stream, visitor.clone()).await,
                (_, None) => {}
            }
        };
        let served = async {
            tokio::select! {
                () = calls => {}
                () = self.loses_rights(&visitor, &user) => {}
            }
        };
        tokio::join!(Box::pin(served), self.admission.note_use(&user));
    }

    /// Waits until a visitor may not have the rights of `first` any more. The client of a changed user connects again.
    async fn loses_rights(&self, visitor: &Visitor, first: &User) {
        let (manager, mut current_at) = (&self.admission.manager, Instant::now());
        while current_at.elapsed() < MAX_OUTAGE
            && verify(&manager.snapshot(), visitor, SystemTime::now())
                .is_ok_and(|user| user.grants == first.grants)
        {
            sleep(LOOK).await;
            if manager.unready().is_none() {
                current_at = Instant::now();
            }
        }
    }
}
