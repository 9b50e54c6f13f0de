//! Load through the Docker API. This works with Skep and with stock engines, so that they can be compared.

use std::{
    fs,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use clap::Args;
use http::{Method, Request, header};
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use serde::Serialize;
use serde_json::{Value, json};
use skep_proto::{id, v1::ListServicesRequest};
use tokio::{
    net::UnixStream,
    task::JoinSet,
    time::{interval, sleep},
};

use crate::control::{Call, Direct};

/// The unit of processor times in `/proc`.
const TICKS_PER_S: f64 = 100.0;

/// The options of a measurement.
#[derive(Debug, Args)]
pub struct Load {
    /// Socket of the Docker API
    #[arg(long)]
    socket: PathBuf,
    /// Control socket of the same manager. With it, lists of the control API are measured, too
    #[arg(long)]
    control: Option<PathBuf>,
    /// Number of services to create. They have no tasks
    #[arg(long, default_value_t = 1000)]
    services: usize,
    /// Concurrent clients that create services
    #[arg(long, default_value_t = 16)]
    clients: usize,
    /// Clients that list all services each second
    #[arg(long, default_value_t = 0)]
    pollers: usize,
    /// Duration in seconds of each part after the creation
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    /// Print one JSON object
    #[arg(long)]
    pub json: bool,
}

/// The results. Processor times are those of the whole process behind the socket.
#[derive(Debug, Default, Serialize)]
pub struct Measured {
    creates_per_s: f64,
    lists_per_s: f64,
    list_bytes: usize,
    list_cpu_ms: f64,
    /// The processor time for listing the same services through the control API.
    #[serde(skip_serializing_if = "Option::is_none")]
    control_list_cpu_ms: Option<f64>,
    /// The share of one processor that all pollers cost together.
    #[serde(skip_serializing_if = "Option::is_none")]
    polling_cores: Option<f64>,
}

/// Creates services, measures lists, and removes the services.
///
/// # Errors
/// If a request fails.
pub async fn measure(load: &Load) -> anyhow::Result<Measured> {
    let time = Duration::from_secs(load.seconds);
    let run = id::random();
    let start = Instant::now();
    let mut clients = JoinSet::new();
    for client in 0..load.clients {
        let mut docker = Docker::connect(&load.socket).await?;
        let numbers = (client..load.services).step_by(load.clients);
        let names: Vec<_> = numbers.map(|it| format!("load-{run}-{it}")).collect();
        clients.spawn(async move {
            for name in &names {
                docker
                    .send(Method::POST, "/services/create", Some(&spec(name)))
                    .await?;
            }
            anyhow::Ok(names)
        });
    }
    let mut names = Vec::new();
    while let Some(created) = clients.join_next().await {
        names.extend(created??);
    }
    let mut measured = Measured {
        creates_per_s: names.len() as f64 / start.elapsed().as_secs_f64(),
        ..Default::default()
    };
    // Wait until the reconcilers have processed the new services.
    sleep(Duration::from_secs(2)).await;

    let mut docker = Docker::connect(&load.socket).await?;
    let process = docker.process;
    let (mut lists, start, before) = (0, Instant::now(), processor_time(process)?);
    while start.elapsed() < time {
        measured.list_bytes = docker.send(Method::GET, "/services", None).await?.len();
        lists += 1;
    }
    measured.lists_per_s = f64::from(lists) / start.elapsed().as_secs_f64();
    measured.list_cpu_ms = (processor_time(process)? - before) * 1000.0 / f64::from(lists);

    if let Some(control) = &load.control {
        let mut direct = Direct::connect(control, false).await?;
        let call = Call::new("ListServices")?;
        let (mut lists, start, before) = (0, Instant::now(), processor_time(process)?);
        while start.elapsed() < time {
            direct.call(&call, &ListServicesRequest::default()).await?;
            lists += 1;
        }
        let spent = processor_time(process)? - before;
        measured.control_list_cpu_ms = Some(spent * 1000.0 / f64::from(lists));
    }
    if load.pollers > 0 {
        measured.polling_cores = Some(poll(load, process, time).await?);
    }
    for name in names {
        let path = format!("/services/{name}");
        docker.send(Method::DELETE, &path, None).await?;
    }
    Ok(measured)
}

/// Lists all services with each client once a second. Returns the share of a processor that this costs.
async fn poll(load: &Load, process: i32, time: Duration) -> anyhow::Result<f64> {
    let mut clients = JoinSet::new();
    for _ in 0..load.pollers {
        clients.spawn(list_each_second(Docker::connect(&load.socket).await?));
    }
    let (start, before) = (Instant::now(), processor_time(process)?);
    tokio::select! {
        () = sleep(time) => {}
        Some(failed) = clients.join_next() => failed??,
    }
    Ok((processor_time(process)? - before) / start.elapsed().as_secs_f64())
}

async fn list_each_second(mut docker: Docker) -> anyhow::Result<()> {
    let mut seconds = interval(Duration::from_secs(1));
    loop {
        seconds.tick().await;
        docker.send(Method::GET, "/services", None).await?;
    }
}

fn spec(name: &str) -> Value {
    json!({
        "Name": name,
        "Labels": {"com.docker.stack.namespace": "load", "traefik.enable": "true"},
        "TaskTemplate": {"ContainerSpec": {
            "Image": "busybox:1", "Args": ["sleep", "1000"], "Env": ["A=1", "B=2"],
            "Mounts": [{"Type": "volume", "Source": "data", "Target": "/data"}],
        }},
        "Mode": {"Replicated": {"Replicas": 0}},
        "UpdateConfig": {"Parallelism": 1, "Order": "start-first"},
    })
}

/// Returns the processor time that a process has used, in seconds.
fn processor_time(process: i32) -> anyhow::Result<f64> {
    let stat = fs::read_to_string(format!("/proc/{process}/stat"))?;
    // The name of the program is in parentheses and can contain spaces.
    let (_, fields) = stat.rsplit_once(") ").context("no fields")?;
    let fields: Vec<_> = fields.split(' ').collect();
    let ticks = |index: usize| {
        fields
            .get(index)
            .and_then(|field| field.parse::<f64>().ok())
    };
    let ticks = ticks(11).zip(ticks(12)).context("no processor time")?;
    Ok((ticks.0 + ticks.1) / TICKS_PER_S)
}

/// A connection to the Docker API.
struct Docker {
    sender: SendRequest<Full<Bytes>>,
    /// The process behind the socket.
    process: i32,
}

impl Docker {
    async fn connect(socket: &Path) -> anyhow::Result<Self> {
        let stream = UnixStream::connect(socket).await;
        let stream = stream.with_context(|| format!("connecting to {}", socket.display()))?;
        let process = stream.peer_cred()?.pid().context("no process")?;
        let (sender, connection) = handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        Ok(Self { sender, process })
    }

    async fn send(
        &mut self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> anyhow::Result<Bytes> {
        let body = body.map(Value::to_string).unwrap_or_default();
        let request = Request::builder()
            .method(method)
            .uri(format!("/v1.41{path}"))
            .header(header::HOST, "docker")
            .header(header::CONTENT_TYPE, "application/json")
            .body(Full::from(body))?;
        self.sender.ready().await?;
        let response = self.sender.send_request(request).await?;
        let status = response.status();
        let body = response.into_body().collect().await?.to_bytes();
        ensure!(
            status.is_success(),
            "{path}: {status}: {}",
            String::from_utf8_lossy(&body)
        );
        Ok(body)
    }
}
