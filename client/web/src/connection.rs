//! The connection to the local manager.

use std::path::PathBuf;

use skep_client::{Access, Caller, Client, Error};
use tokio::sync::OnceCell;

/// Connects to the manager when the first browser needs it.
pub struct Connection {
    control_socket: PathBuf,
    caller: Caller,
    client: OnceCell<Client>,
}

impl Connection {
    /// Creates a connection to the control socket of a manager.
    pub fn new(control_socket: PathBuf, is_read_only: bool) -> Self {
        let client = OnceCell::new();
        let caller = Caller {
            name: "web page".to_owned(),
            access: Access {
                is_read_only,
                stack: None,
            },
        };
        Self {
            control_socket,
            caller,
            client,
        }
    }

    /// Returns the client. If its connection breaks later, the client connects again by itself.
    pub async fn client(&self) -> Result<&Client, Error> {
        let connect = || Client::connect_as(&self.control_socket, &self.caller);
        self.client.get_or_try_init(connect).await
    }
}
