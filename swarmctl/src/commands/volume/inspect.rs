//! `swarmctl volume inspect`.

use clap::{Args, builder::NonEmptyStringValueParser};
use skep_client::{lookup, standbys};
use skep_model::{reason::CopyState, units::bytes};
use skep_proto::skep::LocalVolume;
use skep_proto::v1::{
    Volume,
    volume_access_mode::{AccessType, Scope, Sharing},
    volume_publish_status::State,
    volume_spec::VolumeAvailability,
};

use super::{
    local::{Copies, backup_time, size},
    standby::Standbys,
};
use crate::{
    Error,
    commands::{
        Session,
        inspect::{InspectFlags, separate},
    },
    output::{Fields, enum_name, moment},
};

/// Shows each copy of volumes.
#[derive(Debug, Args)]
pub(crate) struct Inspect {
    #[command(flatten)]
    flags: InspectFlags,
    /// Names of volumes. Cluster volumes also have IDs
    #[arg(required = true, value_name = "VOLUME", value_parser = NonEmptyStringValueParser::new())]
    volumes: Vec<String>,
}

impl Inspect {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        self.flags.apply(session);
        let client = session.connect().await?;
        for (index, name) in self.volumes.iter().enumerate() {
            separate(session, index)?;
            let copies = Copies::read(&client, name, "").await?;
            let (standbys, backups) = (
                Standbys::read(&client, name).await?,
                standbys::backups(&client).await,
            );
            for (index, copy) in copies.all.iter().enumerate() {
                separate(session, index)?;
                session.print_object(copy, |copy| {
                    let mut fields = local_fields(&copies, copy);
                    fields
                        .maybe("Standby", standbys.summary(&copy.name, &copy.node_id))
                        .maybe("Last backup", backup_time(&backups, copy));
                    fields
                })?;
            }
            if copies.all.is_empty() {
                session.print_object(&lookup::volume(&client, name).await?, fields)?;
            }
        }
        Ok(())
    }
}

fn local_fields(copies: &Copies, copy: &LocalVolume) -> Fields {
    let (record, stored) = (copy.record.as_ref(), copy.stored.as_ref());
    let mut fields = Fields::default();
    fields
        .add("Name", &copy.name)
        .add("Node", copies.node(&copy.node_id))
        .add("Status", CopyState::of(copy).to_string())
        .maybe("Size", size(copy))
        .maybe("Driver", stored.map(|it| &it.driver))
        .maybe("Path", stored.map(|it| &it.path))
        .add("Users", copy.users.join(", "))
        .maybe("Data of", record.map(|it| it.services.join(", ")))
        .maybe("Generation", record.map(|it| it.generation))
        .maybe("Generation on the disk", stored.map(|it| it.generation))
        .maybe(
            "Disk",
            (!copy.answered)
                .then_some("not seen: the node is down, a Docker engine, or has an older swarmd"),
        );
    fields
}

fn fields(volume: &Volume) -> Fields {
    let (spec, meta) = (volume.spec(), volume.meta());
    let driver = spec.driver.clone().unwrap_or_default();
    let access = spec.access_mode.clone().unwrap_or_default();
    let info = volume.volume_info.clone().unwrap_or_default();
    let mut fields = Fields::default();
    fields
        .add("ID", &volume.id)
        .add("Name", &spec.annotations().name)
        .maybe("Created at", meta.created_at.as_ref().and_then(moment))
        .section("Labels", |section| {
            section.entries(&spec.annotations().labels);
        })
        .add("Group", &spec.group)
        .add("Driver", &driver.name)
        .section("Driver options", |section| {
            section.entries(&driver.options);
        })
        .add(
            "Type",
            match access.access_type {
                Some(AccessType::Block(_)) => "block",
                Some(AccessType::Mount(_)) => "mount",
                None => "",
            },
        )
        .add("Scope", enum_name(access.scope, Scope::as_str_name))
        .add("Sharing", enum_name(access.sharing, Sharing::as_str_name))
        .add(
            "Availability",
            enum_name(spec.availability, VolumeAvailability::as_str_name),
        )
        .maybe(
            "Size",
            (info.capacity_bytes > 0).then(|| bytes(info.capacity_bytes)),
        )
        .maybe(
            "Pending removal",
            volume
                .pending_delete
                .then_some("yes, as soon as the plugin has deleted it"),
        )
        .section("Nodes", |section| {
            for status in &volume.publish_status {
                let state = enum_name(status.state, State::as_str_name);
                let text = [state.as_str(), status.message.as_str()];
                section.add(&status.node_id, text.join(" ").trim_end());
            }
        });
    fields
}
