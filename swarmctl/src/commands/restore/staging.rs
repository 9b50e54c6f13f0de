//! Fills temporary volumes from an archive. No service sees their content until all of it is complete.

use std::{collections::BTreeMap, time::Duration};

use skep_client::{Client, inventory, lookup};
use skep_model::backup::{Coverage, temporary_volume};
use skep_proto::{
    skep::{ImportLocalVolumeRequest, RemoveLocalVolumeRequest},
    v1::{
        CreateNetworkRequest, CreateServiceRequest, Driver, NetworkSpec, RemoveNetworkRequest,
        Service, TaskState,
    },
};
use skep_proto_internal::inventory::{InventoryDepth, RestoreVolumesRequest};
use skep_stack::one_off;
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

use crate::{
    Error,
    commands::{Session, dumps, stack::run::await_task, volume::local::account},
    export::Reader,
};

/// The time in which the nodes let go of the network and the volumes of a task that has stopped.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Replaces the content of a volume by the present item of an archive.
pub(crate) async fn import(
    client: &Client,
    reader: &mut Reader,
    name: &str,
    node_id: &str,
) -> Result<(), Error> {
    let first = ImportLocalVolumeRequest {
        name: name.to_owned(),
        node_id: node_id.to_owned(),
        ..Default::default()
    };
    let request = |data: Vec<u8>| ImportLocalVolumeRequest {
        data: data.into(),
        ..Default::default()
    };
    let mut volumes = client.local_volumes();
    let import = async |requests| volumes.import_local_volume(requests).await.map(drop);
    Ok(reader.send(first, request, import).await??)
}

/// The temporary objects of a restore. Their names are fixed, so a restore removes those of an interrupted one.
pub(crate) struct Staging<'a> {
    client: &'a Client,
    /// The complete temporary volumes, by the names of their targets.
    ready: BTreeMap<String, String>,
    volumes: Vec<String>,
    /// Each job has a network with its name.
    jobs: Vec<String>,
}

impl<'a> Staging<'a> {
    pub fn new(client: &'a Client) -> Self {
        Self {
            client,
            ready: BTreeMap::new(),
            volumes: Vec::new(),
            jobs: Vec::new(),
        }
    }

    /// Whether the new content of a volume or directory is complete.
    pub fn has(&self, name: &str) -> bool {
        self.ready.contains_key(name)
    }

    /// Unpacks the present item, which has the files of a volume or directory.
    pub async fn add_files(
        &mut self,
        reader: &mut Reader,
        name: &str,
        node_id: &str,
    ) -> Result<(), Error> {
        let temporary = self.reserve(name).await?;
        import(self.client, reader, &temporary, node_id).await?;
        self.ready.insert(name.to_owned(), temporary);
        Ok(())
    }

    /// Loads the present item, a dump, in a copy of its service that nothing can reach.
    pub async fn add_dump(
        &mut self,
        session: &mut Session<'_>,
        reader: &mut Reader,
        service: &Service,
        node_id: &str,
        limit: Duration,
    ) -> Result<(), Error> {
        let client = self.client;
        let mut spec = one_off::for_restore(service.spec(), node_id);
        let job = spec.annotations().name.clone();
        remove_job(client, &job).await?;
        self.jobs.push(job.clone());
        let coverage = Coverage::of(std::slice::from_ref(service), &[]);
        let mut loaded = BTreeMap::new();
        for name in coverage.dumped_by(&service.spec().annotations().name) {
            let temporary = self.reserve(&name).await?;
            loaded.insert(name, temporary);
        }

        let mut network = NetworkSpec {
            driver_config: Some(Driver {
                name: "overlay".to_owned(),
                ..Driver::default()
            }),
            internal: true,
            ..NetworkSpec::default()
        };
        network.annotations_mut().name.clone_from(&job);
        let (mut control, network) = (client.control(), Some(network));
        let created = control.create_network(CreateNetworkRequest { spec: network });
        let target = created.await?.into_inner().network.unwrap_or_default().id;
        spec.task_mut().networks = vec![skep_proto::v1::NetworkAttachmentConfig {
            target,
            ..Default::default()
        }];
        let created = control.create_service(CreateServiceRequest { spec: Some(spec) });
        let id = created.await?.into_inner().service.unwrap_or_default().id;
        let task = await_task(session, client, &id, TaskState::Running, limit).await?;
        if task.status().state() != TaskState::Running {
            let status = task.status();
            return Err(Error::Run(format!(
                "a copy of the service has ended at its start, with an empty volume and without a network: {} {}",
                status.message, status.err
            )));
        }
        dumps::load(client, service, &task, reader).await?;
        remove_job(client, &job).await?;
        self.ready.extend(loaded);
        Ok(())
    }

    async fn reserve(&mut self, name: &str) -> Result<String, Error> {
        let temporary = temporary_volume(name);
        remove_volume(self.client, &temporary).await?;
        self.volumes.push(temporary.clone());
        Ok(temporary)
    }

    /// Gives the targets their new content, or only its entry `path`. Returns the names of their earlier content.
    pub async fn install(&mut self, path: &str) -> Result<Vec<String>, Error> {
        let request = RestoreVolumesRequest {
            sources: std::mem::take(&mut self.ready),
            path: path.to_owned(),
        };
        let mut stub = inventory::stub(self.client);
        Ok(stub.restore_volumes(request).await?.into_inner().kept)
    }

    /// Removes the temporary objects, and warns of those that stay.
    pub async fn finish(self, session: &mut Session<'_>) -> Result<(), Error> {
        let mut left = Vec::new();
        for job in &self.jobs {
            let failure = remove_job(self.client, job).await.err();
            left.extend(
                failure.map(|why| format!("remove the service and the network {job}: {why}")),
            );
        }
        for name in &self.volumes {
            let failure = remove_volume(self.client, name).await.err();
            left.extend(failure.map(|why| format!("remove the temporary volume {name}: {why}")));
        }
        session.print_warnings(&left)
    }
}

/// Removes a job and its network, if they exist.
async fn remove_job(client: &Client, name: &str) -> Result<(), Error> {
    match lookup::service(client, name).await {
        Ok(job) if job.spec().annotations().name == name => {
            skep_stack::remove_services(client, &[job]).await?;
        }
        Ok(_) | Err(skep_client::Error::NotFound { .. }) => {}
        Err(error) => return Err(error.into()),
    }
    match lookup::network(client, name).await {
        Ok(network) if network.spec().annotations().name == name => {
            let request = RemoveNetworkRequest {
                network_id: network.id,
                name: String::new(),
            };
            until_released(async || client.control().remove_network(request.clone()).await).await
        }
        Ok(_) | Err(skep_client::Error::NotFound { .. }) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

async fn remove_volume(client: &Client, name: &str) -> Result<(), Error> {
    for copy in account(client, name, InventoryDepth::Search)
        .await?
        .copies(name)
    {
        let request = RemoveLocalVolumeRequest {
            name: name.to_owned(),
            node_id: copy.node_id.clone(),
            force: !copy.answered,
        };
        until_released(async || {
            client
                .local_volumes()
                .remove_local_volume(request.clone())
                .await
        })
        .await?;
    }
    Ok(())
}

/// Repeats a removal while its object is in use.
async fn until_released<T>(remove: impl AsyncFn() -> Result<T, Status>) -> Result<(), Error> {
    let deadline = Instant::now() + RELEASE_TIMEOUT;
    loop {
        match remove().await {
            Err(status)
                if status.code() == Code::FailedPrecondition && Instant::now() < deadline =>
            {
                sleep(POLL_INTERVAL).await;
            }
            Err(status) if status.code() != Code::NotFound => return Err(status.into()),
            _ => return Ok(()),
        }
    }
}
