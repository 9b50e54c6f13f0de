//! What strangers can send to the port for users, and what a client reads from its user and from that port.

use std::{str::from_utf8, sync::LazyLock};

use prost::Message as _;
use rustls::ServerConnection;
use skep_keys::{Credential, Key, Kind, Purpose};
use skep_model::{
    caller::Visitor,
    rights::{Level, Rights},
    team::proxies,
};
use skep_proto::{
    skep::{Grant, Greeting, User},
    v1::ServiceSpec,
};
use tokio::{
    io::AsyncReadExt as _,
    net::{TcpListener, TcpStream},
    runtime::{Builder, Runtime},
};

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

fn invitation() -> Credential {
    Credential {
        kind: Kind::Invitation,
        addresses: vec!["a.example:4244".to_owned(), "[::1]:1".to_owned()],
        server: Key([1; 32]).public(),
        key: Key([2; 32]),
    }
}

/// The first message of a real client.
pub(crate) fn hellos() -> Vec<Vec<u8>> {
    let hello = runtime().block_on(async {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        let read = async {
            let mut hello = Vec::with_capacity(4096);
            listener
                .accept()
                .await
                .unwrap()
                .0
                .read_buf(&mut hello)
                .await
                .unwrap();
            hello
        };
        let invitation = invitation();
        tokio::join!(
            read,
            skep_keys::connect(stream, &invitation, Purpose::Login)
        )
        .0
    });
    vec![hello]
}

pub(crate) fn handshake(mut input: &[u8]) {
    static CONFIG: LazyLock<std::sync::Arc<rustls::ServerConfig>> =
        LazyLock::new(|| skep_keys::server_config(&Key([1; 32])).unwrap());
    let mut server = ServerConnection::new(CONFIG.clone()).unwrap();
    while server.read_tls(&mut input).is_ok_and(|read| read > 0)
        && server.process_new_packets().is_ok()
    {}
    assert!(server.is_handshaking() && skep_keys::peer(&server).is_none());
}

pub(crate) fn texts() -> Vec<Vec<u8>> {
    let grants = vec![Grant {
        role: 2,
        stacks: "shop-*".to_owned(),
    }];
    let greeting = Greeting {
        grants: grants.clone(),
        ..Default::default()
    }
    .encode_to_vec();
    let visitor = Visitor {
        name: "a".to_owned(),
        key: [1; 32],
        address: [127, 0, 0, 1].into(),
    };
    vec![
        invitation().text().into(),
        visitor.user_agent().into(),
        [&(greeting.len() as u16).to_be_bytes()[..], &greeting].concat(),
        User {
            grants,
            ..Default::default()
        }
        .encode_to_vec(),
        b"(Host(`a`, `b`) || Host(`c`)) && !Path(`/`)".to_vec(),
    ]
}

pub(crate) fn text(input: &[u8]) {
    let text = from_utf8(input).unwrap_or_default();
    if let Ok(credential) = text.parse::<Credential>() {
        assert_eq!(credential.text().parse(), Ok(credential));
    }
    let _ = Visitor::parse(input);
    let _ = runtime().block_on(skep_keys::greeting::read(&mut &*input));
    if let Ok(user) = User::decode(input) {
        let rights = Rights::of_user("a", user.clone());
        let _ = (
            rights.check_user(&user),
            rights.require(Level::Admin, Some(text)),
        );
    }
    let mut spec = ServiceSpec::default();
    spec.annotations_mut().labels = ["caddy", "traefik.http.routers.a.rule"]
        .map(|key| (key.to_owned(), text.to_owned()))
        .into();
    let claims = proxies::claims(&spec);
    proxies::settings(&spec)
        .iter()
        .for_each(|setting| _ = setting.is_contained(&claims));
    let (key, value) = text.split_once('=').unwrap_or(("skep.domain", text));
    let more = [
        ("traefik.enable", "true"),
        ("skep.domain.password", value),
        (key, value),
    ];
    let labels = &mut spec.annotations_mut().labels;
    labels.extend(more.map(|(key, value)| (key.to_owned(), value.to_owned())));
    labels.insert(format!("traefik.http.routers.a.{key}"), value.to_owned());
    for route in skep_model::routes::Table::of(&[&spec], &()).routes {
        let _ = (route.rule(), route.options.to_json());
    }
}
