//! An executor whose tasks do nothing, and which costs the managers what a node with overlay networks does.

use std::{sync::Mutex, time::Duration};

use futures_util::stream::BoxStream;
use skep_agent::executor::{
    Controller, Executor, Failure, LogLine, TaskContext, null::NullExecutor,
};
use skep_proto::{
    skep::{WatchTableRequest, overlays_client::OverlaysClient},
    v1,
};
use tokio::task::JoinSet;
use tonic::{Status, transport::Channel};

/// The pause of a real node before it asks again.
const RETRY: Duration = Duration::from_secs(1);

/// Receives the table of its node in each session, and discards it.
#[derive(Debug, Default)]
pub struct TableReader(Mutex<JoinSet<()>>);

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
        reading.spawn(async move {
            loop {
                let _ = read(channel.clone()).await;
                tokio::time::sleep(RETRY).await;
            }
        });
        if let Ok(mut last) = self.0.lock() {
            *last = reading;
        }
    }
}

async fn read(channel: Channel) -> Result<(), Status> {
    let mut client = OverlaysClient::new(channel).max_decoding_message_size(usize::MAX);
    let mut table = client.watch_table(WatchTableRequest {}).await?.into_inner();
    while table.message().await?.is_some() {}
    Ok(())
}
