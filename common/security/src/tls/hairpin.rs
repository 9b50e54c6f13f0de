//! The connections of a manager to its own address behind NAT. Many routers do not send such packets back.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::timeout;

use crate::{BoxedIo, Dial};

/// The time for the first connection through the router. It covers one lost packet.
const TRIAL: Duration = Duration::from_secs(2);

/// The way of a manager to itself. That through the router comes first, because the node's status shows its source address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Way {
    Untried,
    Router,
    Direct,
}

#[derive(Clone, Debug)]
struct Own {
    advertised: String,
    listener: SocketAddr,
    way: Way,
}

/// Opens connections. Clones share the way that has worked.
#[derive(Clone)]
pub(super) struct Hairpin {
    dialer: Arc<dyn Dial>,
    own: Arc<Mutex<Option<Own>>>,
}

impl Hairpin {
    pub fn new(dialer: Arc<dyn Dial>) -> Self {
        Self {
            dialer,
            own: Arc::default(),
        }
    }

    pub fn set(&self, advertised: String, listener: SocketAddr) {
        let way = Way::Untried;
        *self.own.lock() = Some(Own {
            advertised,
            listener,
            way,
        });
    }

    async fn connect(self, addr: String) -> io::Result<BoxedIo> {
        let own = self.own.lock().clone().filter(|own| own.advertised == addr);
        let Some(own) = own.filter(|own| own.way != Way::Router) else {
            return self.dialer.dial(addr).await;
        };
        if own.way == Way::Untried
            && let Ok(Ok(io)) = timeout(TRIAL, self.dialer.dial(addr)).await
        {
            *self.own.lock() = Some(Own {
                way: Way::Router,
                ..own
            });
            return Ok(io);
        }
        let io = self.dialer.dial(own.listener.to_string()).await?;
        *self.own.lock() = Some(Own {
            way: Way::Direct,
            ..own
        });
        Ok(io)
    }
}

impl Dial for Hairpin {
    fn dial(&self, addr: String) -> BoxFuture<'static, io::Result<BoxedIo>> {
        Box::pin(self.clone().connect(addr))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADVERTISED: &str = "192.0.2.1:4242";
    const LISTENER: &str = "10.0.0.5:4242";

    /// A network that records its connections, and drops the packets to the addresses in `silent`.
    #[derive(Default)]
    struct Network {
        silent: Mutex<Vec<&'static str>>,
        dialled: Mutex<Vec<String>>,
    }

    impl Dial for Network {
        fn dial(&self, addr: String) -> BoxFuture<'static, io::Result<BoxedIo>> {
            let is_silent = self.silent.lock().contains(&&*addr);
            self.dialled.lock().push(addr);
            Box::pin(async move {
                if is_silent {
                    std::future::pending::<()>().await;
                }
                Ok(Box::new(tokio::io::duplex(1).0) as BoxedIo)
            })
        }
    }

    fn behind(network: &Arc<Network>) -> Hairpin {
        let hairpin = Hairpin::new(network.clone());
        hairpin.set(ADVERTISED.to_owned(), LISTENER.parse().unwrap());
        hairpin
    }

    #[tokio::test(start_paused = true)]
    async fn a_router_that_sends_nothing_back_is_tried_once() {
        let network = Arc::new(Network::default());
        network.silent.lock().push(ADVERTISED);
        let hairpin = behind(&network);
        for addr in [ADVERTISED, ADVERTISED, "192.0.2.2:4242"] {
            hairpin.dial(addr.to_owned()).await.unwrap();
        }
        assert_eq!(
            *network.dialled.lock(),
            [ADVERTISED, LISTENER, LISTENER, "192.0.2.2:4242"]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_router_that_has_worked_stays_the_way() {
        let network = Arc::new(Network::default());
        let hairpin = behind(&network);
        hairpin.dial(ADVERTISED.to_owned()).await.unwrap();
        network.silent.lock().push(ADVERTISED);
        assert!(
            timeout(TRIAL * 2, hairpin.dial(ADVERTISED.to_owned()))
                .await
                .is_err()
        );
        assert_eq!(*network.dialled.lock(), [ADVERTISED; 2]);
    }
}
