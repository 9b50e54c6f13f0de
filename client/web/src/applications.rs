//! The facts about applications that the mirror lacks: their last deploys, and the second copies of their data.
//!
//! An application is a stack, or a service that belongs to none.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use serde::Serialize;
use skep_client::{Client, resources, standbys};
use skep_model::labels::STACK;
use skep_proto::skep::{StackRevision, VolumeRecord};
use skep_stack::{copies, state};

use crate::{
    connection::Connection,
    error::Error,
    recent::Recent,
    revisions::Deploy,
    view::{seconds, short},
    volumes::StandbyView,
};

/// The time for which browsers share the facts.
const MAX_AGE: Duration = Duration::from_secs(1);

/// Reads the facts for browsers with the same rights.
#[derive(Default)]
pub struct Applications(Recent<Arc<List>>);

/// The facts about all applications.
#[derive(Serialize)]
pub struct List {
    /// By name.
    stacks: BTreeMap<String, Facts>,
    /// The services without a stack, by ID.
    services: BTreeMap<String, Facts>,
}

#[derive(Serialize)]
struct Facts {
    /// `None` unless `swarmctl deploy` has made it.
    deploy: Option<Deploy>,
    data: Vec<Data>,
}

/// A volume or directory with its second copies.
#[derive(Serialize)]
struct Data {
    name: String,
    standby: Option<StandbyView>,
    backup: Option<Backup>,
}

#[derive(Serialize)]
struct Backup {
    /// The Unix times of the last success, and after which the next one is late. 0 stands for none.
    time: i64,
    due: i64,
    error: String,
}

impl Applications {
    /// Returns recent facts.
    pub async fn list(&self, from: &Connection) -> Result<Arc<List>, Error> {
        let read = Box::pin(async { read(from.client().await?).await.map(Arc::new) });
        self.0.get(MAX_AGE, read).await
    }
}

async fn read(client: &Client) -> Result<List, Error> {
    let (services, revisions, records, standbys, backups) = tokio::join!(
        state::all_services(client, None),
        resources::list::<StackRevision>(client),
        resources::list::<VolumeRecord>(client),
        standbys::list(client, ""),
        standbys::backups(client),
    );
    let (services, revisions, standbys) = (services?, revisions?, standbys?);
    let records = Vec::from_iter(records?.into_iter().map(|(_, record)| record));
    let data = |name: String| Data {
        standby: standbys::of(&standbys, &name).map(StandbyView::from),
        backup: backups.volumes.get(&name).map(|backup| Backup {
            time: seconds(backup.time.as_ref()),
            due: seconds(backup.due.as_ref()),
            error: short(&backup.error),
        }),
        name,
    };
    let facts = |specs: &[_], last: Option<&StackRevision>| Facts {
        deploy: last.map(Deploy::from),
        data: copies::data(specs, &records)
            .into_iter()
            .map(data)
            .collect(),
    };
    let (mut members, mut alone) = (BTreeMap::<_, Vec<_>>::new(), BTreeMap::new());
    for service in &services {
        let spec = service.spec();
        match spec
            .annotations()
            .labels
            .get(STACK)
            .filter(|stack| !stack.is_empty())
        {
            Some(stack) => members.entry(stack).or_default().push(spec),
            None => _ = alone.insert(service.id.clone(), facts(&[spec], None)),
        }
    }
    let stacks = members.into_iter().map(|(stack, specs)| {
        let own = revisions
            .iter()
            .filter_map(|(name, revision)| (name.rsplit_once('/')?.0 == stack).then_some(revision));
        (
            short(stack),
            facts(&specs, own.max_by_key(|revision| revision.number)),
        )
    });
    Ok(List {
        stacks: stacks.collect(),
        services: alone,
    })
}
