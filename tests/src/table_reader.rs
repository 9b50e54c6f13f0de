//! An executor whose tasks do nothing, and which costs the managers what a node with overlay networks does.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::stream::BoxStream;
use skep_agent::executor::{
    Controller, Executor, Failure, LogLine, TaskContext, null::NullExecutor,
};
use skep_model::table_digest::{self, TableDigest};
use skep_proto::{
    skep::{TableChanges, WatchTableRequest, overlays_client::OverlaysClient},
    v1,
};
use tokio::task::JoinSet;
use tonic::{Request, Status, transport::Channel};

/// The pause of a real node before it asks again.
const RETRY: Duration = Duration::from_secs(1);

/// Receives the table of its node in each session, and keeps only what it needs for its digest.
#[derive(Debug, Default)]
pub struct TableReader {
    reading: Mutex<JoinSet<()>>,
    table: Arc<tokio::sync::Mutex<Table>>,
}

/// The digest of each entry, by the ID of its network and its own. A node counts as its own network.
#[derive(Debug, Default)]
struct Table(HashMap<String, HashMap<String, TableDigest>>);

impl Table {
    fn apply(&mut self, changes: TableChanges) {
        if changes.complete {
            self.0.clear();
        }
        for network in changes.networks.iter().filter(|network| network.removed) {
            self.0.remove(&network.id);
        }
        macro_rules! record {
            ($($list:ident by $owner:ident),*) => {$(
                for entry in changes.$list {
                    let digest = TableDigest::of_entry(&entry);
                    let entries = self.0.entry(entry.$owner.clone()).or_default();
                    match entry.removed {
                        true => entries.remove(&entry.id),
                        false => entries.insert(entry.id, digest),
                    };
                }
            )*};
        }
        record!(nodes by id, networks by id, services by network_id, endpoints by network_id);
    }

    fn digest(&self) -> TableDigest {
        self.0.values().flat_map(HashMap::values).copied().sum()
    }
}

impl Executor for TableReader {
    fn describe(&self, description: &mut v1::NodeDescription) {
        NullExecutor.describe(description);
        let plugins = &mut description.engine.get_or_insert_default().plugins;
        plugins.retain(|plugin| plugin.name != "overlay");
        plugins.push(v1::PluginDescription {
            r#type: "Network".to_owned(),
            name: skep_model::overlay::PLUGIN.to_owned(),
        });
    }

    fn controller(&self, context: TaskContext) -> Result<Box<dyn Controller>, Failure> {
        NullExecutor.controller(context)
    }

    fn logs(
        &self,
        context: &TaskContext,
        options: v1::LogSubscriptionOptions,
    ) -> Option<BoxStream<'static, Result<LogLine, Failure>>> {
        NullExecutor.logs(context, options)
    }

    fn connected(&self, channel: &Channel) {
        let (channel, mut reading) = (channel.clone(), JoinSet::new());
        let table = self.table.clone();
        reading.spawn(async move {
            let mut table = table.lock().await;
            loop {
                let _ = read(channel.clone(), &mut table).await;
                tokio::time::sleep(RETRY).await;
            }
        });
        if let Ok(mut last) = self.reading.lock() {
            *last = reading;
        }
    }
}

async fn read(channel: Channel, table: &mut Table) -> Result<(), Status> {
    let mut client = OverlaysClient::new(channel).max_decoding_message_size(usize::MAX);
    let mut request = Request::new(WatchTableRequest {});
    if let Ok(value) = table.digest().text().parse() {
        request.metadata_mut().insert(table_digest::KEY, value);
    }
    let mut stream = client.watch_table(request).await?.into_inner();
    while let Some(changes) = stream.message().await? {
        table.apply(changes);
    }
    Ok(())
}
