//! The web page of this node. `skep-web` answers the requests.

use std::{io, net::SocketAddr, path::Path};

use skep_manager::server::WebLogin;
use skep_web::{Config, Web, serve};
use tokio::{net::TcpListener, task::JoinSet};
use tracing::{info, warn};

/// The running server. Dropping it closes its socket.
#[derive(Debug)]
pub(crate) struct WebPage {
    login: WebLogin,
    /// Holds one task, which runs the server.
    _serving: JoinSet<()>,
}

impl WebPage {
    /// Serves at `addr`: `IP:PORT`, or a port of the loopback address.
    ///
    /// # Errors
    /// Fails if `addr` is not an address of this machine, or is in use.
    pub(crate) async fn open(addr: &str, control_socket: &Path) -> io::Result<Self> {
        let addr = match addr.parse::<u16>() {
            Ok(port) => SocketAddr::from(([127, 0, 0, 1], port)),
            Err(_) => addr.parse().map_err(io::Error::other)?,
        };
        let listener = TcpListener::bind(addr).await?;
        let addr = listener.local_addr()?;
        if addr.ip().is_loopback() {
            info!(%addr, "serving the web page");
        } else {
            warn!(%addr, "serving the web page without encryption to other machines");
        }
        let web = Web::new(Config {
            control_socket: control_socket.to_owned(),
            addr,
        });
        let logins = web.clone();
        let mut serving = JoinSet::new();
        serving.spawn(serve(web, listener));
        Ok(Self {
            login: WebLogin::new(move |is_read_only| logins.login_url(is_read_only)),
            _serving: serving,
        })
    }

    /// Returns the function that creates links to the page.
    pub(crate) fn login(&self) -> WebLogin {
        self.login.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_port_alone_means_this_machine() {
        let page = WebPage::open("0", "/nonexistent".as_ref()).await.unwrap();
        assert!(!format!("{page:?}").contains("login="), "{page:?}");
        for addr in ["localhost", "1.2.3.4:1", ""] {
            let opened = WebPage::open(addr, "/nonexistent".as_ref()).await;
            assert!(opened.is_err(), "{addr}");
        }
    }
}
