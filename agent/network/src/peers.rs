//! Questions between the load balancers of a network. They travel inside the network, so they need no open port.
//!
//! A question is a UDP datagram with the address of a task, and any padding. A node returns it if it sends no new
//! connections to that task. This confirms a withdrawal, and it tests a path with packets of a chosen size.

use std::{
    collections::{BTreeSet, HashSet},
    fs::File,
    io,
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{io::Interest, net::UdpSocket, time::timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::{
    kernel::namespace::inside,
    plan::{Difference, Item},
    relay::MAX_DATAGRAM,
};

const PORT: u16 = 7947;
/// The bytes of the IPv4 and UDP headers.
const HEADERS: usize = 28;

/// Answers questions until it is dropped.
pub(crate) struct Responder {
    serving: Arc<Mutex<HashSet<Ipv4Addr>>>,
    _task: AbortOnDropHandle<()>,
}

impl Responder {
    pub(crate) fn start(namespace: &File, balancer: Ipv4Addr) -> io::Result<Self> {
        let socket = bind(namespace, balancer, PORT)?;
        let serving = Arc::<Mutex<HashSet<Ipv4Addr>>>::default();
        let shared = Arc::clone(&serving);
        let task = tokio::spawn(async move {
            let mut buffer = vec![0; MAX_DATAGRAM];
            while let Ok((length, from)) = socket.recv_from(&mut buffer).await {
                let task = buffer[..length]
                    .first_chunk::<4>()
                    .copied()
                    .map(Ipv4Addr::from);
                // Two responders must not return a forged datagram to each other for ever.
                if from.port() != PORT && task.is_some_and(|task| !shared.lock().contains(&task)) {
                    let _ = socket.send_to(&buffer[..length], from).await;
                }
            }
        });
        Ok(Self {
            serving,
            _task: AbortOnDropHandle::new(task),
        })
    }

    /// Records a difference that the kernel has.
    pub(crate) fn update(&self, difference: &Difference, is_whole: bool) {
        let address = |item: &Item| match item {
            Item::Serving(address) => Some(*address),
            _ => None,
        };
        let mut serving = self.serving.lock();
        if is_whole {
            serving.clear();
        }
        for address in difference.removed.iter().filter_map(address) {
            serving.remove(&address);
        }
        serving.extend(difference.added.iter().filter_map(address));
    }
}

pub(crate) fn bind(namespace: &File, address: Ipv4Addr, port: u16) -> io::Result<UdpSocket> {
    let socket = inside(namespace, || std::net::UdpSocket::bind((address, port)))?;
    socket.set_nonblocking(true)?;
    UdpSocket::from_std(socket)
}

/// Asks load balancers about a task, in IP packets of at least `size` bytes. Removes those that answer within `limit`.
pub(crate) async fn ask(
    socket: &UdpSocket,
    balancers: &mut BTreeSet<Ipv4Addr>,
    task: Ipv4Addr,
    size: u32,
    limit: Duration,
) {
    let mut question = task.octets().to_vec();
    question.resize((size as usize).saturating_sub(HEADERS).max(4), 0);
    let exchange = async {
        for balancer in &*balancers {
            // A failure counts as a missing answer.
            let _ = socket.send_to(&question, (*balancer, PORT)).await;
        }
        let mut answer = vec![0; question.len()];
        while !balancers.is_empty() {
            if let Ok((length, from)) = socket.recv_from(&mut answer).await
                && answer[..length] == question
                && let IpAddr::V4(from) = from.ip()
            {
                balancers.remove(&from);
            }
        }
    };
    let _ = timeout(limit, exchange).await;
}

/// Whether the load balancer of a Docker engine refuses a question of `size` bytes within `limit`. That proves the path.
pub(crate) async fn is_refused(
    socket: &UdpSocket,
    balancer: Ipv4Addr,
    size: u32,
    limit: Duration,
) -> bool {
    let exchange = async {
        socket.connect((balancer, PORT)).await?;
        socket
            .send(&vec![0; (size as usize).saturating_sub(HEADERS)])
            .await?;
        socket.ready(Interest::ERROR).await?;
        socket.take_error()?.map_or(Ok(()), Err)
    };
    let answer = timeout(limit, exchange).await;
    answer.is_ok_and(|it| it.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused))
}
