//! `swarmctl volume ls`.

use clap::Args;
use skep_proto::v1::{ListVolumesRequest, Volume, volume_spec::VolumeAvailability};

use crate::{
    Error,
    commands::{
        Session,
        list::{ListFlags, Properties, labels},
    },
    output::{Table, enum_name, natural},
};

/// The keys that `--filter` accepts.
const FILTERS: [&str; 5] = ["id", "name", "label", "driver", "group"];

/// Lists cluster volumes by name.
#[derive(Debug, Args)]
pub(crate) struct Ls {
    #[command(flatten)]
    list: ListFlags,
    /// Accepted for compatibility with Docker. All volumes here are cluster volumes
    #[arg(long, hide = true)]
    cluster: bool,
}

impl Ls {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        self.list.check(&FILTERS)?;
        let client = session.connect().await?;
        let request = ListVolumesRequest::default();
        let reply = client.control().list_volumes(request).await?;
        let mut volumes = reply.into_inner().volumes;
        volumes.sort_by(|a, b| natural(name(a), name(b)));
        self.list.retain(&mut volumes, |volume| {
            let spec = volume.spec();
            let mut properties: Properties = vec![
                ("id", volume.id.clone()),
                ("name", name(volume).to_owned()),
                ("driver", driver(volume).to_owned()),
                ("group", spec.group.clone()),
            ];
            labels(&mut properties, "label", &spec.annotations().labels);
            properties
        });
        self.list
            .print(session, &volumes, |volumes| table(&self.list, volumes))
    }
}

fn name(volume: &Volume) -> &str {
    &volume.spec().annotations().name
}

fn driver(volume: &Volume) -> &str {
    let driver = volume.spec().driver.as_ref();
    driver.map_or("", |driver| &driver.name)
}

fn table(list: &ListFlags, volumes: &[Volume]) -> Table {
    let mut table = Table::new(["ID", "NAME", "GROUP", "DRIVER", "AVAILABILITY", "STATUS"]);
    for volume in volumes {
        let spec = volume.spec();
        let status = match (volume.pending_delete, volume.publish_status.len()) {
            (true, _) => "pending removal".to_owned(),
            (_, _) if volume.volume_info.is_none() => "pending creation".to_owned(),
            (_, 0) => "created".to_owned(),
            (_, 1) => "in use (1 node)".to_owned(),
            (_, nodes) => format!("in use ({nodes} nodes)"),
        };
        table.row([
            list.id(&volume.id).to_owned(),
            name(volume).to_owned(),
            spec.group.clone(),
            driver(volume).to_owned(),
            enum_name(spec.availability, VolumeAvailability::as_str_name),
            status,
        ]);
    }
    table
}
