//! `swarmctl volume ls`.

use clap::Args;
use skep_client::standbys;
use skep_model::reason::CopyState;
use skep_proto::{
    skep::LocalVolume,
    v1::{ListVolumesRequest, Volume, volume_spec::VolumeAvailability},
};

use super::{
    local::{Copies, backup_time, size},
    standby::Standbys,
};
use crate::{
    Error,
    commands::{
        Session,
        list::{ListFlags, Properties, labels},
    },
    output::{Table, enum_name, natural},
};

/// The keys that `--filter` accepts.
const FILTERS: [&str; 6] = ["id", "name", "label", "driver", "group", "node"];

/// Lists the volumes of all nodes by name, and the cluster volumes of CSI plugins.
#[derive(Debug, Args)]
pub(crate) struct Ls {
    #[command(flatten)]
    list: ListFlags,
    /// Only cluster volumes
    #[arg(long)]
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
        let has_table = self.cluster || !volumes.is_empty();
        if has_table {
            self.list
                .print(session, &volumes, |volumes| table(&self.list, volumes))?;
        }
        if self.cluster {
            return Ok(());
        }
        let mut copies = Copies::read(&client, "", "").await?;
        let mut all = std::mem::take(&mut copies.all);
        self.list.retain(&mut all, |copy| {
            let node = copies.node(&copy.node_id).to_owned();
            vec![
                ("name", copy.name.clone()),
                ("driver", local_driver(copy)),
                ("node", node),
                ("node", copy.node_id.clone()),
            ]
        });
        if self.list.quiet {
            all.dedup_by(|a, b| a.name == b.name);
        }
        match has_table && all.is_empty() {
            true => Ok(()),
            false => {
                let is_for_people = session.is_for_people();
                let (standbys, backups) = (
                    Standbys::read(&client, "").await?,
                    standbys::backups(&client).await,
                );
                self.list.print(session, &all, |all| {
                    let mut table = local_table(&copies, all, is_for_people);
                    if !is_for_people || !standbys.all.is_empty() {
                        table.column(
                            "STANDBY",
                            all.iter().map(|copy| {
                                standbys
                                    .summary(&copy.name, &copy.node_id)
                                    .unwrap_or_default()
                            }),
                        );
                    }
                    if !is_for_people || !backups.volumes.is_empty() {
                        table.column(
                            "BACKUP",
                            all.iter()
                                .map(|copy| backup_time(&backups, copy).unwrap_or_default()),
                        );
                    }
                    table
                })?;
                match is_for_people && !self.list.quiet {
                    true => standbys.print_problems(session),
                    false => Ok(()),
                }
            }
        }
    }
}

fn local_driver(copy: &LocalVolume) -> String {
    copy.stored
        .as_ref()
        .map_or("local", |it| &it.driver)
        .to_owned()
}

/// Templates also get the columns of cluster volumes.
fn local_table(copies: &Copies, all: &[LocalVolume], is_for_people: bool) -> Table {
    let heading = [
        "NAME",
        "NODE",
        "SIZE",
        "STATUS",
        "USERS",
        "ID",
        "GROUP",
        "DRIVER",
        "AVAILABILITY",
    ];
    let columns = if is_for_people { 5 } else { heading.len() };
    let mut table = Table::with_heading(
        heading
            .into_iter()
            .take(columns)
            .map(str::to_owned)
            .collect(),
    );
    for copy in all {
        let cells = [
            copy.name.clone(),
            copies.node(&copy.node_id).to_owned(),
            size(copy).unwrap_or_default(),
            CopyState::of(copy).to_string(),
            copy.users.join(", "),
            copy.name.clone(),
            String::new(),
            local_driver(copy),
            String::new(),
        ];
        table.row(cells.into_iter().take(columns));
    }
    table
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
