//! Load through the Docker API. This works with Skep and with stock engines, so that they can be compared.

use std::{
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use anyhow::Context as _;
use bytes::Bytes;
use clap::Args;
use http::Method;
use serde::Serialize;
use serde_json::{Value, json};
use skep_proto::{id, v1::ListServicesRequest};
use tokio::{
    net::UnixStream,
    task::JoinSet,
    time::{interval, sleep},
};

use crate::{
    control::{Call, Direct},
    http1::Http1,
    usage::processor_time,
};

/// The usual number of clients that create services.
const CLIENTS: usize = 16;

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
    #[arg(long, default_value_t = CLIENTS)]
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

impl Load {
    /// Returns the options that measure only the creation and the lists.
    pub(crate) fn of_lists(socket: PathBuf, services: usize, seconds: u64) -> Self {
        Self {
            socket,
            control: None,
            services,
            clients: CLIENTS,
            pollers: 0,
            seconds,
            json: false,
        }
    }
}

/// The results. Processor times are those of the whole process behind the socket.
#[derive(Debug, Default, Serialize)]
pub struct Measured {
    pub(crate) creates_per_s: f64,
    pub(crate) lists_per_s: f64,
    list_bytes: usize,
    pub(crate) list_cpu_ms: f64,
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
    let (measured, names) = create_and_list(load).await?;
    let mut docker = Docker::connect(&load.socket).await?;
    for name in names {
        let path = format!("/services/{name}");
        docker.send(Method::DELETE, &path, None).await?;
    }
    Ok(measured)
}

/// Like [`measure`], but keeps the services and returns their names.
pub(crate) async fn create_and_list(load: &Load) -> anyhow::Result<(Measured, Vec<String>)> {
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
    Ok((measured, names))
}

/// Lists all services with each client once a second. Returns the share of a processor that this costs.
async fn poll(load: &Load, process: u32, time: Duration) -> anyhow::Result<f64> {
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

/// A connection to the Docker API.
struct Docker {
    http: Http1,
    /// The process behind the socket.
    process: u32,
}

impl Docker {
    async fn connect(socket: &Path) -> anyhow::Result<Self> {
        let stream = UnixStream::connect(socket).await;
        let stream = stream.with_context(|| format!("connecting to {}", socket.display()))?;
        let process = stream.peer_cred()?.pid().context("no process")?;
        let (http, process) = (Http1::over(stream).await?, process.try_into()?);
        Ok(Self { http, process })
    }

    async fn send(
        &mut self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> anyhow::Result<Bytes> {
        let body = body.map(Value::to_string).unwrap_or_default();
        self.http.send(method, &format!("/v1.41{path}"), body).await
    }
}
