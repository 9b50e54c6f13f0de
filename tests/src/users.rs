//! Users with keys, in a cluster of this process.

use std::{
    net::SocketAddr,
    time::{Duration, SystemTime},
};

use skep_client::{
    Client,
    keys::{self, Credential, Key, Kind, PublicKey, Purpose},
    resources,
};
use skep_model::user::PORT_RECORD;
use skep_proto::{
    skep::{Grant, User, UserPort, grant::Role},
    v1::{CreateSecretRequest, SecretSpec},
};
use skep_security::ReservedPort;

use crate::cluster::{Cluster, eventually};

/// The open port of one manager. Managers with the same IP address take it over when that one stops.
pub struct Port {
    /// A client with all rights.
    pub root: Client,
    /// `IP:PORT`.
    pub address: String,
    /// The key of the managers.
    pub server: PublicKey,
    /// The secret with its private half.
    pub secret_id: String,
    _reserved: ReservedPort,
}

/// Returns the record of a user without a key.
pub fn user(role: Role, stacks: &str) -> User {
    User {
        grants: vec![Grant {
            role: role.into(),
            stacks: stacks.to_owned(),
        }],
        ..User::default()
    }
}

impl Port {
    /// Opens the port, and waits until this manager serves it.
    pub async fn open(cluster: &Cluster, manager: &str) -> Self {
        let root = Client::connect(&cluster.state_dir(manager).join("s.sock"))
            .await
            .unwrap();
        let ip = cluster.addr(manager).parse::<SocketAddr>().unwrap().ip();
        let (reserved, key) = (ReservedPort::on(ip).unwrap(), Key::generate());
        let mut spec = SecretSpec {
            data: key.0.to_vec().into(),
            ..Default::default()
        };
        spec.annotations_mut().name = "port".to_owned();
        let created = root
            .control()
            .create_secret(CreateSecretRequest { spec: Some(spec) })
            .await;
        let address = reserved.to_string();
        let record = UserPort {
            port: address.parse::<SocketAddr>().unwrap().port().into(),
            secret_id: created.unwrap().into_inner().secret.unwrap().id,
            public_key: key.public().0.to_vec().into(),
            hosts: Vec::new(),
        };
        let record = resources::change(&root, PORT_RECORD, None, |stored| *stored = record)
            .await
            .unwrap();
        let port = Self {
            root,
            address,
            server: key.public(),
            secret_id: record.secret_id,
            _reserved: reserved,
        };
        let stranger = port.credential(Kind::Key);
        let is_open = async || {
            keys::dial(&stranger, Purpose::Control)
                .await
                .err()
                .filter(|error| !error.is_transient())
        };
        eventually("the port for users", is_open).await;
        port
    }

    /// Returns a credential that no user has.
    pub fn credential(&self, kind: Kind) -> Credential {
        Credential {
            kind,
            addresses: vec![self.address.clone()],
            server: self.server,
            key: Key::generate(),
        }
    }

    /// Stores a user with a new key or invitation.
    pub async fn add(&self, name: &str, mut user: User, kind: Kind) -> Credential {
        let credential = self.credential(kind);
        let public = credential.key.public().0.to_vec().into();
        match kind {
            Kind::Key => user.key = public,
            Kind::Invitation => user.invitation = public,
        }
        user.invitation_expires
            .get_or_insert((SystemTime::now() + Duration::from_secs(3600)).into());
        resources::change(&self.root, name, None, |stored| *stored = user)
            .await
            .unwrap();
        credential
    }

    /// Stores a user, and connects as that one.
    pub async fn client(&self, name: &str, role: Role, stacks: &str) -> Client {
        let credential = self.add(name, user(role, stacks), Kind::Key).await;
        connect(&credential).await
    }
}

/// Connects with a key, as soon as a manager knows it.
pub async fn connect(credential: &Credential) -> Client {
    let connect = async || {
        Some(
            Client::connect_with_key(&mut credential.clone())
                .await
                .ok()?
                .0,
        )
    };
    Box::pin(eventually("a connection with a key", connect)).await
}
