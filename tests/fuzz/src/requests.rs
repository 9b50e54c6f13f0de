//! Requests to the Docker API and to the web page, with a manager's control API behind them.
//!
//! An input is a method, a space and a target, then a line break and the body.

use std::{path::Path, sync::Arc, time::Duration};

use axum::{
    body::{Body, to_bytes},
    extract::Request,
    response::Response,
};
use skep_gateway::{Access, Gateway, LocalNode, Member, State};
use skep_manager::control::Control;
use skep_proto::{skep::forecast_server::ForecastServer, v1::control_server::ControlServer};
use skep_web::Web;
use tokio::{net::UnixListener, time::timeout};
use tokio_stream::wrappers::UnixListenerStream;
use tonic::transport::Server;

const HOST: &str = "127.0.0.1:1";

pub(crate) fn docker_seeds() -> Vec<Vec<u8>> {
    [
        r#"GET /v1.41/services?status=1&filters=%7B%22name%22:[%22w%22],%22label%22:[%22a=b%22]%7D"#,
        "GET /v1.55/services/service?insertDefaults=true",
        "GET /services/web/logs?stdout=1&tail=10&since=1.5&timestamps=1",
        r#"GET /tasks?filters=%7B%22service%22:%7B%22web%22:true%7D,%22desired-state%22:[%22running%22]%7D"#,
        r#"GET /nodes?filters=%7B%22role%22:[%22manager%22]%7D"#,
        "GET /events?since=1&until=2.000000001",
        "GET /v1.52/networks/net?scope=swarm",
        "GET /volumes/a%2Fb",
        "GET /v1.24/system/df",
        "DELETE /nodes/first?force=1",
        "POST /nodes/first/update?version=3\n{\"Role\":\"worker\",\"Availability\":\"drain\"}",
        "POST /v1.30/services/service/update?version=3&rollback=none&registryAuthFrom=spec\n\
         {\"Name\":\"web\",\"TaskTemplate\":{\"ContainerSpec\":{\"Image\":\"a\"}}}",
    ]
    .map(Vec::from)
    .into()
}

pub(crate) fn web_seeds() -> Vec<Vec<u8>> {
    [
        "GET /",
        "GET /api/services/service",
        "POST /api/login\n{\"token\":\"a\"}",
        "POST /api/logs\n{\"service\":\"service\",\"since\":\"2026-01-01T00:00:00Z\"}",
        "POST /api/plan\n{\"change\":\"scale\",\"service\":\"service\",\"replicas\":3}",
        "POST /api/apply\n{\"change\":\"image\",\"service\":\"service\",\"image\":\"b\"}",
        "POST /api/apply\n{\"change\":\"node\",\"node\":\"first\",\"availability\":\"drain\"}",
    ]
    .map(Vec::from)
    .into()
}

struct Manager;

impl LocalNode for Manager {
    fn state(&self) -> State {
        State::Member(Member {
            is_manager: true,
            ..Member::default()
        })
    }
}

pub(crate) fn docker(input: &[u8]) {
    // This route would contact the registry that the input names.
    let Some(request) = request(input).filter(|it| !it.uri().path().contains("distribution"))
    else {
        return;
    };
    with_manager(async |socket| {
        let gateway = Gateway::new(skep_gateway::Config {
            control_socket: socket.to_owned(),
            engine: None,
            registries: Default::default(),
            version: "1",
            node: Arc::new(Manager),
            access: Access::default(),
            allowed_origin: None,
        });
        gateway.answer(request).await
    });
}

pub(crate) fn web(input: &[u8]) {
    let Some(mut sent) = request(input) else {
        return;
    };
    with_manager(async |socket| {
        let web = Web::new(skep_web::Config {
            control_socket: socket.to_owned(),
            addr: HOST.parse().unwrap(),
        });
        let url = web.login_url(false);
        let login = format!(
            "POST /api/login\n{{\"token\":\"{}\"}}",
            url.rsplit_once('=').unwrap().1
        );
        let (head, body) = web
            .answer(request(login.as_bytes()).unwrap())
            .await
            .into_parts();
        let session: serde_json::Value =
            serde_json::from_slice(&to_bytes(body, 1000).await.unwrap()).unwrap();
        let headers = sent.headers_mut();
        headers.insert("cookie", head.headers["set-cookie"].clone());
        headers.insert(
            "skep-key",
            session["key"].as_str().unwrap().parse().unwrap(),
        );
        web.answer(sent).await
    });
}

fn request(input: &[u8]) -> Option<Request> {
    let mut lines = input.splitn(2, |byte| *byte == b'\n');
    let mut words = lines.next()?.splitn(2, |byte| *byte == b' ');
    Request::builder()
        .method(words.next()?)
        .uri(words.next()?)
        .header("host", HOST)
        .header("origin", format!("http://{HOST}"))
        .header("content-type", "application/json")
        .body(Body::from(lines.next().unwrap_or_default().to_vec()))
        .ok()
}

/// Serves the control API on a socket until `ask` has an answer.
fn with_manager(ask: impl AsyncFnOnce(&Path) -> Response) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let (store, dir) = (crate::control::store(), tempfile::tempdir().unwrap());
    let socket = dir.path().join("socket");
    let answered = runtime.block_on(async {
        let control = Control::new(store.clone(), skep_raft::Status::default);
        let server = Server::builder().add_service(ControlServer::new(control.clone()));
        let incoming = UnixListenerStream::new(UnixListener::bind(&socket).unwrap());
        tokio::spawn(
            server
                .add_service(ForecastServer::new(control))
                .serve_with_incoming(incoming),
        );
        timeout(Duration::from_secs(30), ask(&socket)).await
    });
    // This ends the thread that commits transactions.
    store.follow();
    answered.expect("each request is answered in time");
}
