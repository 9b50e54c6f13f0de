//! `swarmctl image ls`.

use std::collections::HashMap;

use clap::Args;
use indicatif::HumanBytes;
use serde_json::json;
use skep_client::resources;
use skep_model::{
    cluster_image::{self, id},
    image::without_digest,
    node,
    service::container,
    upload,
};
use skep_proto::{
    skep::{ClusterImage, StackRevision},
    v1::node_status::State,
};

use crate::{
    Error,
    commands::Session,
    output::{Format, Table, ago},
};

/// Lists the images that the cluster stores, and the nodes that have them.
#[derive(Debug, Args)]
pub(crate) struct Ls {
    /// Only show names
    #[arg(short, long)]
    quiet: bool,
}

impl Ls {
    pub(super) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let client = session.connect().await?;
        let mut images: Vec<_> = resources::list::<ClusterImage>(&client)
            .await?
            .into_iter()
            .map(|it| it.1)
            .filter(|image| !upload::is_upload(image))
            .collect();
        images.sort_by_key(|it| (it.names.is_empty(), it.names.clone()));
        let nodes = client
            .control()
            .list_nodes(skep_proto::v1::ListNodesRequest::default())
            .await?
            .into_inner()
            .nodes;
        let nodes: HashMap<_, _> = nodes.iter().map(|it| (&it.id, it)).collect();
        let mut replaced = HashMap::new();
        for (record, revision) in resources::list::<StackRevision>(&client).await? {
            let stack = record.rsplit_once('/').map_or("", |(stack, _)| stack);
            for task in revision
                .spec()
                .services
                .iter()
                .map(|service| service.spec().task())
            {
                let name = container(task)
                    .and_then(|container| cluster_image::name(without_digest(&container.image)));
                if let Some((image_id, name)) = cluster_image::of_task(task).zip(name) {
                    replaced.insert(
                        image_id.to_owned(),
                        format!("(replaced) {name} of {stack}, revision {}", revision.number),
                    );
                }
            }
        }
        let mut table = Table::new(["NAME", "ID", "PLATFORM", "SIZE", "NODES", "PUSHED"]);
        for image in &images {
            let size: u64 = image.blobs.iter().map(|it| it.size).sum();
            let holders = image.node_ids.iter().filter_map(|it| nodes.get(it));
            let holders = holders.map(|it| match it.status().state() {
                State::Down => format!("{} (down)", node::name(it)),
                _ => node::name(it).to_string(),
            });
            let (holders, platform) = (
                holders.collect::<Vec<_>>(),
                format!("linux/{}", image.architecture.replace(',', ",linux/")),
            );
            if self.quiet {
                image.names.iter().try_for_each(|it| {
                    writeln!(session.io.out, "{}", crate::output::one_line(it))
                })?;
            } else if session.format == Format::Json {
                let line = json!({ "id": id(image), "names": image.names, "platform": platform, "size": size, "nodeIds": image.node_ids });
                writeln!(session.io.out, "{line}")?;
            } else {
                let or = |texts: &[String], none: &str| {
                    if texts.is_empty() {
                        none.to_owned()
                    } else {
                        texts.join(", ")
                    }
                };
                table.row([
                    or(
                        &image.names,
                        replaced.get(id(image)).map_or("(replaced)", String::as_str),
                    ),
                    short_id(image).to_owned(),
                    platform,
                    HumanBytes(size).to_string(),
                    or(&holders, "none; push it again"),
                    image
                        .pushed
                        .and_then(|time| ago(&time, jiff::Timestamp::now()))
                        .unwrap_or_default(),
                ]);
            }
        }
        match self.quiet || session.format == Format::Json {
            true => Ok(()),
            false => session.print_table(&table),
        }
    }
}

/// Returns the ID as `docker image ls` shows it.
pub(super) fn short_id(image: &ClusterImage) -> &str {
    id(image).get(7..19).unwrap_or_default()
}
