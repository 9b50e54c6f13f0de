//! `swarmctl restore`.

pub(super) mod staging;
mod targets;

use std::{collections::BTreeSet, path::PathBuf, time::Duration};

use clap::{ArgGroup, Args, builder::NonEmptyStringValueParser};
use skep_client::{Client, Objects};
use skep_model::{
    backup::Coverage,
    features::RESTORES,
    labels::STACK,
    rights::Level,
    volume::{check_inner_path, directory::is_directory},
};
use skep_proto::v1::{NodeRole, Service};
use skep_proto_internal::inventory::InventoryDepth;
use skep_stack::{Lock, Options};

use self::{
    staging::Staging,
    targets::{Selection, Targets},
};
use super::{
    Session,
    stack::lock::{self, with_lock},
    volume::local::{account, node_id},
};
use crate::{
    Error,
    export::{Item, Reader},
    spec::values,
};

/// Restores the data of a stack, a volume or one file from an archive of `cluster export`, and keeps what it replaces.
///
/// The services keep running while the archive is unpacked. Then they stop, and start with the restored data.
/// To restore a whole cluster on new servers, use `cluster setup --restore`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("data").required(true)))]
pub(crate) struct Restore {
    /// Restore all data of this deployed stack
    #[arg(long, value_name = "STACK", group = "data", value_parser = NonEmptyStringValueParser::new())]
    stack: Option<String>,
    /// Restore this volume or host directory. Can be repeated
    #[arg(long, value_name = "VOLUME", group = "data", value_parser = NonEmptyStringValueParser::new())]
    volume: Vec<String>,
    /// Replace only this file or directory, such as images/logo.png. The path begins at the root of the volume
    #[arg(long, value_name = "PATH", conflicts_with = "stack", value_parser = inner_path)]
    file: Option<String>,
    /// The node for data that no running node has
    #[arg(long, value_name = "NODE", value_parser = NonEmptyStringValueParser::new())]
    node: Option<String>,
    /// Do not ask before data is replaced
    #[arg(short, long)]
    yes: bool,
    /// Fail if no further task becomes ready in this time
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = values::duration)]
    timeout: Duration,
    /// The archive, or - for the standard input
    #[arg(value_name = "ARCHIVE")]
    archive: PathBuf,
}

fn inner_path(text: &str) -> Result<String, String> {
    let path = text.trim_start_matches("./").trim_matches('/');
    check_inner_path(path).map(|()| path.to_owned())
}

impl Restore {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        if self.file.is_some() && self.volume.len() > 1 {
            return Err(Error::Usage("--file needs exactly one --volume".to_owned()));
        }
        if self.archive.as_os_str() == "-" && !self.yes {
            return Err(Error::Usage(
                "the archive is on the standard input, so no question can be asked; add --yes"
                    .to_owned(),
            ));
        }
        let mut reader = Reader::open(session.io, &self.archive)?;
        reader.head().await?;
        let client = session.connect().await?;
        session.require(Level::Admin, None)?;
        let Objects {
            nodes, services, ..
        } = Objects::read(&client).await?;
        if (nodes.iter()).any(|node| node.role() == NodeRole::Manager && !RESTORES.is_on(node)) {
            return Err(Error::Restore(
                "a manager is a Docker engine or has an older swarmd; upgrade it, or use `swarmctl volume import`".to_owned(),
            ));
        }
        let selection = match &self.stack {
            Some(stack) => Selection::Stack(stack),
            None => Selection::Volumes(&self.volume),
        };
        let account = account(&client, "", InventoryDepth::Describe).await?;
        let spare = node_id(&client, self.node.as_deref()).await?;
        let coverage = Coverage::of(&services, &nodes);
        let targets = Targets::find(selection, &services, &coverage, &account, &spare)
            .map_err(Error::Usage)?;
        session.print_warnings(&targets.warnings)?;
        if !self.yes {
            let names = Vec::from_iter(targets.required.iter().map(String::as_str)).join(", ");
            let file = self.file.as_ref().map(|path| format!("{path} in "));
            session.io.confirm(&format!(
                "Replace {}{names} by the content of the archive? The present content is kept.",
                file.unwrap_or_default()
            ))?;
        }

        let mut staging = Staging::new(&client);
        let mut work = async |session: &mut Session<'_>| {
            Box::pin(self.stage(session, &mut reader, &mut staging, &targets, &services)).await?;
            staging
                .install(self.file.as_deref().unwrap_or_default())
                .await
        };
        let kept = match &self.stack {
            Some(stack) => {
                let locked = async |session: &mut Session<'_>, _: &Lock| work(session).await;
                Box::pin(with_lock(session, &client, stack, locked)).await
            }
            None => tokio::select! {
                kept = Box::pin(work(session)) => kept,
                _ = tokio::signal::ctrl_c() => Err(Error::Interrupted),
            },
        };
        Box::pin(staging.finish(session)).await?;
        for name in kept? {
            session.print_line(&match is_directory(&name) {
                true => format!("The replaced files are in the directory {name}, on the same server. No backup includes it."),
                false => format!(
                    "The replaced data is in the volume {name}. `swarmctl volume rm` deletes it."
                ),
            })?;
        }
        let users = account
            .volumes
            .iter()
            .filter(|copy| targets.nodes.contains_key(&copy.name));
        let users = Vec::from_iter(users.flat_map(|copy| &copy.users));
        let users = services
            .iter()
            .map(|service| service.spec().annotations())
            .filter(|one| users.contains(&&one.name));
        for stack in BTreeSet::from_iter(users.filter_map(|one| one.labels.get(STACK))) {
            Box::pin(self.await_stack(session, &client, stack)).await?;
        }
        session.print_line("The data is restored.")
    }

    /// Reads the archive, and fails unless it has all required data.
    async fn stage(
        &self,
        session: &mut Session<'_>,
        reader: &mut Reader,
        staging: &mut Staging<'_>,
        targets: &Targets,
        services: &[Service],
    ) -> Result<(), Error> {
        let unchanged = |error: Error| Error::Restore(format!("{error}\nNothing was changed."));
        loop {
            match reader.next().await? {
                Item::Volume(name) if let Some(node_id) = targets.nodes.get(&name) => {
                    session.print_line(&format!("unpacking {name}"))?;
                    staging
                        .add_files(reader, &name, node_id)
                        .await
                        .map_err(unchanged)?;
                }
                Item::Dump(name)
                    if let Some(node_id) = targets.dumps.get(&name)
                        && let Some(service) = services
                            .iter()
                            .find(|one| one.spec().annotations().name == name) =>
                {
                    session.print_line(&format!("loading the dump of {name}"))?;
                    let loaded = staging.add_dump(session, reader, service, node_id, self.timeout);
                    Box::pin(loaded).await.map_err(unchanged)?;
                }
                Item::End => break,
                _ => {}
            }
        }
        let (found, lacking): (Vec<&str>, Vec<&str>) = (targets.nodes.keys().map(String::as_str))
            .filter(|name| staging.has(name) || targets.required.contains(*name))
            .partition(|name| staging.has(name));
        let advice = match (&found[..], &lacking[..]) {
            ([_, ..], []) => return Ok(()),
            ([], _) => {
                "use another archive; none has excluded data, and a dump needs a deployed service with its labels".to_owned()
            }
            _ => format!(
                "to restore the others, use --volume {}",
                found.join(" --volume ")
            ),
        };
        let lacking = if lacking.is_empty() {
            "this data".to_owned()
        } else {
            lacking.join(", ")
        };
        Err(unchanged(Error::Restore(format!(
            "the archive lacks {lacking}; {advice}"
        ))))
    }

    async fn await_stack(
        &self,
        session: &mut Session<'_>,
        client: &Client,
        stack: &str,
    ) -> Result<(), Error> {
        let options = Options {
            detach: false,
            ignore_quorum: false,
            timeout: self.timeout,
        };
        let report = &mut |event| lock::print(session, stack, 0, event);
        match Box::pin(skep_stack::await_tasks(client, stack, options, report)).await {
            // A rollback would not bring the data back.
            Err(skep_stack::Error::Failed { cause, .. }) => Err(Error::Rollout(format!(
                "{cause}\n{stack} has the restored data, so it may need the release and the passwords of that time. \
                 To get replaced data back: swarmctl volume export REPLACED | swarmctl volume import --yes VOLUME"
            ))),
            result => Ok(result?),
        }
    }
}
