//! `swarmctl cluster reboot`.

mod applications;
mod containers;
mod domains;
mod plan;
mod progress;
mod turn;

use std::{fs, time::Duration};

use clap::{Args, builder::NonEmptyStringValueParser};
use skep_client::{
    Client, lookup,
    machines::write,
    quorum::{self, Waiver},
};
use skep_model::labels::REBALANCING;
use skep_proto::v1::KeyRotation;

use self::{
    applications::Applications,
    domains::Records,
    progress::{Progress, Stage},
    turn::Turn,
};
use super::change;
use crate::{
    Error,
    commands::{Session, drain, members::QuorumFlag},
    host::Ssh,
    output::Table,
    servers::{self, Findings, Server, View, order, time_limit},
};

/// Reboots the servers of a cluster through ssh, one after the other.
///
/// Tasks and volumes with a standby move to other servers first. The next server waits until all applications are
/// whole again. The command stops at the first server that does not return, and continues there when it is repeated.
#[derive(Debug, Args)]
pub(crate) struct Reboot {
    /// Servers, each as [USER@]HOST[:PORT] [default: those that `swarmctl cluster setup` has saved in the context]
    #[arg(value_name = "SERVER", value_parser = Ssh::server)]
    servers: Vec<Ssh>,
    /// Command that bash runs as root on each server, after its tasks have moved and before its reboot. It gets 30 minutes
    #[arg(long, value_name = "COMMAND", value_parser = NonEmptyStringValueParser::new())]
    command: Option<String>,
    /// Do not wait for this service, and leave its volumes where they are. Can be repeated
    #[arg(long, value_name = "SERVICE", value_parser = NonEmptyStringValueParser::new())]
    ignore: Vec<String>,
    #[command(flatten)]
    quorum: QuorumFlag,
    /// Check the servers and show what will be down, but change nothing
    #[arg(long)]
    dry_run: bool,
    /// Time that each step gets, such as the return of a server. It does not limit the moves of volumes
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = time_limit)]
    timeout: Duration,
}

impl Reboot {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let client = session.connect().await?;
        let view = View::read(&client).await?;
        let hosts = match self.servers.is_empty() {
            true => servers::saved(session, &view, "reboot")?,
            false => self.servers.clone(),
        };
        let mut ignored = Vec::new();
        for name in &self.ignore {
            ignored.push(
                lookup::service(&client, name)
                    .await?
                    .spec()
                    .annotations()
                    .name
                    .clone(),
            );
        }
        // Otherwise the wait for whole applications would still stop at the ignored members.
        let waiver = self.quorum.read(&client).await?;
        for member in &waiver.members {
            let service = lookup::service(&client, &member.service_id).await?;
            ignored.push(service.spec().annotations().name.clone());
        }
        let groups = Box::pin(quorum::groups(&client)).await?;
        let mut findings = Findings::default();
        let mut servers = servers::open(session, &hosts, &mut findings).await?;
        servers.sort_by_key(|server| plan::rank(&view, &groups, server.node_id()));
        let done = async {
            check(
                session,
                &client,
                &view,
                &mut servers,
                &ignored,
                &waiver,
                findings,
            )
            .await?;
            match self.dry_run {
                true => print(session, &view, &servers, "would be rebooted"),
                false => {
                    self.apply(session, client, &view, &mut servers, &ignored, &waiver)
                        .await
                }
            }
        };
        let done = Box::pin(done).await;
        servers::close(servers).await;
        done
    }

    async fn apply(
        &self,
        session: &mut Session<'_>,
        mut client: Client,
        before: &View,
        servers: &mut [Server],
        ignored: &[String],
        waiver: &Waiver,
    ) -> Result<(), Error> {
        let mut view = before.clone();
        for done in 0..servers.len() {
            // The leader can change at any time.
            let groups = Box::pin(quorum::groups(&client)).await?;
            servers[done..].sort_by_key(|server| plan::rank(&view, &groups, server.node_id()));
            let host = servers[done].facts.host.clone();
            let turn = Turn {
                client,
                server: &mut servers[done],
                command: self.command.as_deref(),
                ignored,
                waiver,
                limit: self.timeout,
            };
            client = Box::pin(turn.run(session)).await.map_err(|error| {
                Error::Servers(format!(
                    "the reboot has stopped at {host}: {error}\nNo further server was changed. Fix the cause, and repeat \
                     the command. It continues there."
                ))
            })?;
            view = View::wait(&client, self.timeout, async |_| Ok(()))
                .await
                .map_err(Error::Servers)?;
        }
        Box::pin(self.rebalance(session, &client, ignored)).await?;
        // Only now, because a repeated command would otherwise start again with the first server.
        for node in view
            .nodes
            .into_iter()
            .filter(|node| Progress::of(node).is_some_and(|progress| progress.stage == Stage::Done))
        {
            write(&client, node, Progress::forget).await?;
        }
        print(session, before, servers, "rebooted")
    }

    /// Lets the leader spread the replicas again, because the last server has none.
    async fn rebalance(
        &self,
        session: &mut Session<'_>,
        client: &Client,
        ignored: &[String],
    ) -> Result<(), Error> {
        let set = async |is_on: bool| {
            let cluster = lookup::cluster(client, "default").await?;
            Box::pin(change(client, cluster, KeyRotation::default(), |spec| {
                let labels = &mut spec.annotations_mut().labels;
                labels.remove(REBALANCING);
                labels.extend(is_on.then(|| (REBALANCING.to_owned(), true.to_string())));
            }))
            .await
        };
        session.print_line("spreading the replicas over the servers")?;
        set(true).await?;
        let whole = Applications::wait_whole(client, ignored, self.timeout).await;
        set(false).await?;
        let applications = whole.map_err(|error| {
            Error::Servers(format!(
                "all servers are back, but {error}; fix the cause, and repeat the command"
            ))
        })?;
        let warnings = applications.crowded().map(|name| {
            format!("all replicas of {name} are on one server; its volumes, placement or resources allow no other")
        });
        session.print_warnings(&Vec::from_iter(warnings))
    }
}

/// Checks the servers and the applications, and prints what each reboot will do.
async fn check(
    session: &mut Session<'_>,
    client: &Client,
    view: &View,
    servers: &mut [Server],
    ignored: &[String],
    waiver: &Waiver,
    mut findings: Findings,
) -> Result<(), Error> {
    let own_boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    for server in servers.iter() {
        order::check_member(&server.facts, view, &mut findings);
        if server.facts.machine == own_boot.trim() {
            findings.error(
                &server.facts.host,
                "this command runs on it; run it on another machine, or leave this server out",
            );
        }
    }
    servers::settle(session, &mut findings)?;

    let applications = Applications::read(client, ignored).await?;
    let ids = Vec::from_iter(servers.iter().map(Server::node_id));
    plan::check(view, &ids, &applications, &mut findings);
    let records = Records::look_up(&applications.services).await;
    let groups = Box::pin(quorum::groups(client)).await?;
    let mut table = Table::new(["SERVER", "DOWN DURING ITS REBOOT", "PAUSES TO MOVE"]);
    for server in servers
        .iter_mut()
        .filter(|server| !progress::is_done(view, server.node_id()))
    {
        let id = server.node_id();
        let forecast = drain::forecast(client, lookup::node(client, id).await?).await?;
        // The turn of an interrupted server brings its members back.
        if !view
            .nodes
            .iter()
            .any(|node| progress::is_interrupted(view, &node.id))
            && let Err(problem) = plan::check_members(&groups, id, &forecast.tasks, waiver)
        {
            findings.error(&server.facts.host, problem);
        }
        let mut effects = plan::effects(&applications, id, &forecast.tasks);
        let mut addresses = server.facts.addresses.clone();
        addresses.extend(servers::dialled(&server.ssh).await);
        let domains = records.only_at(&addresses);
        effects.down.extend(
            domains.map(|domain| format!("{domain} (its DNS records name no other server)")),
        );
        let containers = containers::check(server, &mut findings).await;
        effects
            .down
            .extend(containers.iter().map(ToString::to_string));
        let list = |names: Vec<String>| {
            if names.is_empty() {
                "nothing".to_owned()
            } else {
                names.join(", ")
            }
        };
        table.row([
            server.facts.host.clone(),
            list(effects.down),
            list(effects.paused),
        ]);
    }
    servers::settle(session, &mut findings)?;
    if session.is_for_people() {
        session.print_table(&table)?;
        writeln!(session.io.out)?;
    }
    Ok(session.io.out.flush()?)
}

/// Prints the outcome. `before` is the view at the start of the command.
fn print(
    session: &mut Session<'_>,
    before: &View,
    servers: &[Server],
    of_due: &str,
) -> Result<(), Error> {
    let rows = servers.iter().map(|server| {
        let id = server.node_id();
        let result = if progress::is_done(before, id) {
            "rebooted earlier"
        } else {
            of_due
        };
        (&server.facts, before.member(id).is_some(), result)
    });
    servers::print(session, &Vec::from_iter(rows))
}
