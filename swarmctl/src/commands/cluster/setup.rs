//! `swarmctl cluster setup`.

mod addresses;
mod context;
mod defaults;
mod drill;
mod encryption;
mod moved;
mod network;
mod plan;
mod ports;
mod restore;
mod setting;
pub(super) mod successors;
mod trial;

use std::path::PathBuf;

use clap::Args;
use futures_util::{StreamExt as _, stream};
use ipnet::IpNet;
use skep_client::{
    Client,
    doctor::{is_public, mixed_versions},
};
use tokio::time::Instant;

use crate::{
    Error,
    commands::Session,
    host::{Contexts, Host, Manager, Ssh},
    servers::{
        self, AT_ONCE, Facts, Findings, Member, NEEDRESTART, SLOW, Server, ServerFlags, Supply,
        UNIT, View,
    },
};
use addresses::{Choices, Given};
use drill::Drill;
use moved::Moves;
use plan::Part;
use restore::Restore;
use setting::Setting;

/// The settings that setup writes by itself.
const OWN_SETTINGS: [&str; 5] = [
    defaults::POOL,
    "SWARM_ADVERTISE_ADDR",
    "SWARM_LISTEN_REMOTE_API",
    "SWARM_JOIN_ADDR",
    "SWARM_JOIN_TOKEN",
];

/// Installs swarmd on servers through ssh, makes them a cluster, and selects a context for it.
///
/// It checks all servers before it changes any. If the first server is a member of a cluster, the new servers join
/// that cluster. A member is changed only if its address has changed, so the command can be repeated. --context names the context.
#[derive(Debug, Args)]
pub(crate) struct Setup {
    /// Servers with systemd, each as [USER@]HOST[:PORT]. The user is root, or may use sudo without a password
    #[arg(required = true, value_name = "SERVER", value_parser = Ssh::server)]
    servers: Vec<Ssh>,
    /// Number of managers of the whole cluster. The first new servers become managers [default: 3 if there are enough
    /// new servers, otherwise 1]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u8).range(1..))]
    managers: Option<u8>,
    /// Network in which the nodes reach each other, such as 10.0.0.0/24 [default: the first that works, of a private
    /// network, the public or dialled IPv4 addresses, and IPv6]
    #[arg(long, value_name = "SUBNET")]
    subnet: Option<IpNet>,
    /// Address at which the other nodes reach one server, such as root@a=203.0.113.7. Can be repeated
    #[arg(long, value_name = "SERVER=IP")]
    address: Vec<Given>,
    /// Setting of swarmd on the new servers, such as SWARM_EXECUTOR=oci. Can be repeated
    #[arg(short, long, value_name = "NAME=VALUE")]
    env: Vec<Setting>,
    /// Leave the traffic between the nodes as plain text [default: a new cluster is encrypted if a server has a public
    /// address]
    #[arg(long)]
    no_encryption: bool,
    /// Do not end with a trial container on each server
    #[arg(long)]
    no_trial: bool,
    /// Archive of `cluster export`, or - for the standard input. The servers become that cluster, with its data. Its old
    /// servers must stay off, unless you add --drill
    #[arg(long, value_name = "FILE")]
    restore: Option<PathBuf>,
    #[command(flatten)]
    drill: Drill,
    #[command(flatten)]
    flags: ServerFlags,
}

/// The decisions after all checks have passed.
struct Plan {
    /// The index of the manager that the context leads to.
    entrance: usize,
    /// The connection to it, if the cluster exists already.
    client: Option<Client>,
    /// The cluster before any change.
    view: View,
    parts: Vec<Part>,
    context: String,
    /// Whether the cluster is a drill, or becomes one. Its context never becomes the current one.
    is_drill: bool,
    /// The members that have got a new address.
    moves: Moves,
    /// The settings that only the first server of a new cluster gets.
    founding: Vec<Setting>,
}

impl Setup {
    pub(crate) async fn run(mut self, session: &mut Session<'_>) -> Result<(), Error> {
        let began = Instant::now();
        if self.drill.is_wanted {
            drill::require_executor(&mut self.env)?;
        }
        session.manager.new_context()?;
        let mut supply = Supply::find(self.flags.from.as_deref())?;
        let mut findings = Findings::default();
        let restore = match &self.restore {
            Some(path) => Some(Restore::open(session, path, self.drill.is_wanted).await?),
            None => None,
        };
        let mut servers = servers::open(session, &self.servers, &mut findings).await?;
        for server in &mut servers {
            server.facts.dialled = servers::dialled(&server.ssh).await;
        }
        let done = async {
            let plan = self
                .check(
                    session,
                    &mut servers,
                    &mut supply,
                    restore.as_ref(),
                    findings,
                )
                .await?;
            let Some(plan) = plan else { return Ok(()) };
            if self.flags.dry_run {
                if plan.client.is_none() && restore.is_none() {
                    session.print_line("These servers would become a new cluster. To add them to one, name a member first.")?;
                    session.print_line(match self.wants_encryption(&plan.parts) {
                        true => {
                            "Their traffic would be encrypted, if the tunnel between them works."
                        }
                        false => "Their traffic would be plain text.",
                    })?;
                }
                return print(session, &servers, &plan, "would join");
            }
            self.apply(session, &mut servers, plan, restore, began)
                .await
        };
        let done = Box::pin(done).await;
        servers::close(servers).await;
        done
    }

    fn wants_encryption(&self, parts: &[Part]) -> bool {
        let mut addresses = parts.iter().filter_map(|part| part.address);
        !self.no_encryption && addresses.any(|address| is_public(address.advertised))
    }

    /// Returns `None` if a dry run ends early, because the cluster may answer only after a change of addresses.
    async fn check(
        &self,
        session: &mut Session<'_>,
        servers: &mut [Server],
        supply: &mut Supply,
        restore: Option<&Restore>,
        mut findings: Findings,
    ) -> Result<Option<Plan>, Error> {
        let facts = Vec::from_iter(servers.iter().map(|it| &it.facts));
        for new in facts.iter().filter(|it| it.member.is_none()) {
            findings.installable(new, supply.method(new));
        }
        // Without the first server, the cluster is unknown.
        let has_first = facts
            .first()
            .is_some_and(|it| it.host == self.servers[0].name());
        let entrance = has_first
            .then(|| plan::entrance(&facts, &mut findings))
            .flatten();
        let choices = Choices {
            subnet: self.subnet,
            given: &self.address,
        };
        choices.check(&facts, &mut findings);
        let moves = Moves::find(&facts, choices, &mut findings);
        servers::settle(session, &mut findings)?;

        let (mut client, mut view) = (None, View::default());
        if let Some(entrance) = entrance {
            if !moves.is_empty() {
                if self.flags.dry_run {
                    return moves.print(session, servers, "would get").map(|()| None);
                }
                moves.print(session, servers, "gets")?;
                Box::pin(moves.apply(servers, entrance, self.flags.timeout)).await?;
            }
            let client = client.insert(connect(&servers[entrance]).await?);
            if !moves.is_empty() {
                Box::pin(moves.finish(client, servers, entrance, self.flags.timeout)).await?;
            }
            view = View::read(client).await?;
            restore.inspect(|restore| restore.check(&view, &mut findings));
        }
        let entrance = entrance.unwrap_or(0);
        let managers = self.managers.map(usize::from);
        let facts = Vec::from_iter(servers.iter().map(|it| &it.facts));
        let mut parts = plan::parts(&facts, &view, managers, &mut findings);
        let given = session.manager.new_context()?;
        let is_drill = self.drill.is_wanted || skep_model::drill::original(&view.cluster).is_some();
        let target = context::Target {
            is_drill,
            view: &view,
            is_restore: restore.is_some(),
            servers: &self.servers,
            manager: &servers[entrance].ssh,
        };
        let context = context::choose(&Contexts::read()?, given, &target).map_err(|error| {
            Error::Usage(format!("context {}: {error}", given.unwrap_or_default()))
        })?;
        let is_missing = |name: &&str| {
            !OWN_SETTINGS.contains(name) && self.env.iter().all(|it| it.name != *name)
        };
        let missing = facts[entrance]
            .settings
            .iter()
            .map(String::as_str)
            .filter(is_missing);
        let missing = Vec::from_iter(missing).join(", ");
        if client.is_some() && !missing.is_empty() && parts.iter().any(|it| it.is_new) {
            let text = format!(
                "the new servers do not get its settings {missing}; repeat each with --env"
            );
            findings.warn(&facts[entrance].host, text);
        }
        if self.no_encryption && encryption::setting(&view) == Some(true) {
            let text = "the cluster is encrypted; to change that: swarmctl cluster update --encrypt-networks=false";
            findings.error("--no-encryption", text);
        }
        if !self.env.is_empty() && client.is_some() && !self.drill.is_wanted {
            let text = "members keep their settings; edit /etc/default/swarmd there";
            findings.warn("--env", text);
        }
        servers::settle(session, &mut findings)?;

        let is_new_cluster = client.is_none() && restore.is_none();
        let mut founding = Vec::new();
        if parts.iter().any(|it| it.is_new) {
            let pool = defaults::address_pool(&facts);
            let chosen = Box::pin(network::choose(
                servers,
                &mut parts,
                &view,
                choices,
                &mut findings,
            ))
            .await;
            let chosen = chosen.unwrap_or_else(|error| {
                findings.errors.push(error);
                None
            });
            servers::settle(session, &mut findings)?;
            if let Some(chosen) = chosen {
                chosen
                    .text
                    .lines()
                    .try_for_each(|line| session.print_line(line))?;
                if is_new_cluster && !self.flags.dry_run && self.wants_encryption(&parts) {
                    encryption::ask(session, servers, chosen.is_tunnel_closed)?;
                }
            }
            servers::try_programs(session, new(servers), supply, &mut findings).await?;
            servers::settle(session, &mut findings)?;
            let known = &new(servers)[0].trial.settings;
            for Setting { name, .. } in &self.env {
                if name.starts_with("SWARM_") && !known.contains(name) {
                    let text = format!("swarmd has no setting {name}; `swarmd --help` lists them");
                    findings.error("--env", text);
                }
            }
            let is_open = known.iter().any(|name| name == defaults::POOL)
                && self.env.iter().all(|it| it.name != defaults::POOL);
            match pool {
                _ if !is_new_cluster || !is_open => {}
                Some(pool) => {
                    session.print_line(&format!("Networks get their addresses from {pool}."))?;
                    founding.push(Setting::new(defaults::POOL, &pool.to_string()));
                }
                None => findings.error("addresses", format!("the servers have routes to all usual address pools; name a free one with --env {}=SUBNET", defaults::POOL)),
            }
            servers::settle(session, &mut findings)?;
        }
        Ok(Some(Plan {
            entrance,
            client,
            view,
            parts,
            context,
            is_drill,
            moves,
            founding,
        }))
    }

    async fn apply(
        &self,
        session: &mut Session<'_>,
        servers: &mut [Server],
        plan: Plan,
        mut restore: Option<Restore>,
        began: Instant,
    ) -> Result<(), Error> {
        let mut installations = Vec::new();
        for server in new(servers) {
            session.print_line(&format!("{}: installing", server.facts.host))?;
            installations.push(async move {
                let installed = server
                    .shell
                    .run(&["install", UNIT, NEEDRESTART], SLOW)
                    .await;
                installed.map_err(|error| stopped(&server.facts, "installation", &error))
            });
        }
        // No installation is interrupted by the failure of another one.
        let results: Vec<_> = stream::iter(installations)
            .buffered(AT_ONCE)
            .collect()
            .await;
        results.into_iter().try_for_each(|it| it.map(drop))?;

        let client = match &plan.client {
            Some(client) => client.clone(),
            None => {
                let first = &mut servers[0];
                session.print_line(&format!("{}: creating the cluster", first.facts.host))?;
                if let Some(restore) = &restore {
                    let handed = restore.hand_over(first).await;
                    handed.map_err(|error| stopped(&first.facts, "restore", &error))?;
                }
                let started = self
                    .start(first, &plan.parts[0], &plan.founding, None)
                    .await;
                started.map_err(|error| stopped(&first.facts, "start", &error))?;
                let client = connect(first).await?;
                if restore.is_none() {
                    let is_up = async |view: &View| view.check_up(first.node_id(), true);
                    // If the node does not become ready, its join below fails with the log.
                    if let Ok(view) = View::wait(&client, self.flags.timeout, is_up).await {
                        defaults::protect(&client, view).await?;
                    }
                }
                client
            }
        };
        save(servers, &plan)?;
        for (index, part) in plan.parts.iter().enumerate().filter(|(_, it)| it.is_new) {
            let joined = self.join(session, &client, &mut servers[index], part).await;
            save(servers, &plan)?;
            joined?;
        }

        if let Some(restore) = &mut restore {
            if self.drill.is_wanted {
                return Box::pin(self.rehearse(session, &client, servers, &plan, restore, began))
                    .await;
            }
            Box::pin(restore.finish(session, &client, servers)).await?;
        }
        let (is_declined, limit) = (self.no_encryption, self.flags.timeout);
        // The service of an interrupted trial would count as one of the user's.
        trial::remove(&client, limit).await?;
        let traffic = encryption::arrange(session, &client, servers, is_declined, limit);
        let traffic = Box::pin(traffic).await?;
        if !self.no_trial {
            Box::pin(trial::run(session, &client, servers, limit)).await?;
        }
        let view = View::read(&client).await?;
        print(session, servers, &plan, "joined")?;
        let mixed = mixed_versions(&view.nodes);
        session.print_warnings(&Vec::from_iter(mixed.map(|versions| {
            format!("the nodes run different versions: {versions}; run `swarmctl cluster upgrade`")
        })))?;
        let mut note = match plan.is_drill {
            true => drill::context_note(&plan.context),
            false => format!(
                "Commands now use this cluster, as the context {}.",
                plan.context
            ),
        };
        if view.members.len() < 3 && view.nodes.len() >= 3 {
            note += "\nIt needs three managers to survive the loss of one. `swarmctl node promote` adds managers.";
        }
        note.extend(traffic.map(|sentence| format!("\n{sentence}")));
        session.print_note(Some(note))
    }

    /// Restores the data of a drill, and reports on its applications even if some data is missing.
    async fn rehearse(
        &self,
        session: &mut Session<'_>,
        client: &Client,
        servers: &[Server],
        plan: &Plan,
        restore: &mut Restore,
        began: Instant,
    ) -> Result<(), Error> {
        let began = restore::is_waiting(&View::read(client).await?).then_some(began);
        Box::pin(self.drill.configure(session, client, &restore.digest)).await?;
        let restored = Box::pin(restore.finish(session, client, servers)).await;
        if !matches!(restored, Ok(()) | Err(Error::Servers(_))) {
            return restored;
        }
        let report = self.drill.report(
            session,
            client,
            &restore.head.older,
            &plan.context,
            began,
            self.flags.timeout,
        );
        let reported = Box::pin(report).await;
        session.print_note(Some(drill::context_note(&plan.context)))?;
        restored.and(reported).map_err(|error| match error {
            Error::Servers(text) => Error::Servers(drill::in_context(&text, &plan.context)),
            error => error,
        })
    }

    /// Adds a server to the cluster, unless it has created it. Waits until its node is ready.
    async fn join(
        &self,
        session: &mut Session<'_>,
        client: &Client,
        server: &mut Server,
        part: &Part,
    ) -> Result<(), Error> {
        if server.facts.member.is_none() {
            session.print_line(&format!("{}: joining", server.facts.host))?;
            let view = View::read(client).await?;
            let started = self.start(server, part, &[], Some(&view)).await;
            started.map_err(|error| stopped(&server.facts, "start", &error))?;
        }
        let id = server.facts.member.clone().unwrap_or_default().node_id;
        let is_up = async |view: &View| view.check_up(&id, part.is_manager);
        if let Err(error) = View::wait(client, self.flags.timeout, is_up).await {
            let error = server.with_log(error).await;
            return Err(stopped(&server.facts, "start", &error));
        }
        Ok(())
    }

    /// Starts swarmd for the first time. It joins `cluster`, or else creates one.
    async fn start(
        &self,
        server: &mut Server,
        part: &Part,
        founding: &[Setting],
        cluster: Option<&View>,
    ) -> Result<(), String> {
        let address = part.address.ok_or("it has no address")?;
        let mut settings = [&self.env[..], founding, &address.settings()].concat();
        if let Some(view) = cluster {
            let leader = view.members.iter().find(|it| it.leader);
            let tokens = view.cluster.root_ca().join_tokens();
            let token = if part.is_manager {
                &tokens.manager
            } else {
                &tokens.worker
            };
            settings.push(Setting::new(
                "SWARM_JOIN_ADDR",
                &leader.ok_or("the cluster has no leader")?.addr,
            ));
            settings.push(Setting::new("SWARM_JOIN_TOKEN", token));
        }
        let lines = Vec::from_iter(settings.iter().map(Setting::to_string));
        let lines = Vec::from_iter(lines.iter().map(String::as_str));
        let certificate = server.wait("start", self.flags.timeout, &lines).await?;
        server.facts.member = Some(Member::parse(
            certificate.lines().last().unwrap_or_default(),
        )?);
        if cluster.is_none() {
            server.wait("manage", self.flags.timeout, &[""]).await?;
        }
        Ok(())
    }
}

/// Returns the servers that are no members.
fn new(servers: &mut [Server]) -> Vec<&mut Server> {
    servers
        .iter_mut()
        .filter(|it| it.facts.member.is_none())
        .collect()
}

/// Connects to a manager as its context will.
async fn connect(server: &Server) -> Result<Client, Error> {
    Manager::from(Host::Ssh(server.ssh.clone())).connect().await
}

/// Saves the context, with the servers that are members by now.
fn save(servers: &[Server], plan: &Plan) -> Result<(), Error> {
    let manager = &servers[plan.entrance];
    let cluster_id = manager.facts.member.clone().unwrap_or_default().cluster_id;
    let members = servers.iter().filter_map(|it| {
        let id = it.facts.member.as_ref()?.node_id.clone();
        Some((id, it.ssh.url().to_owned()))
    });
    let mut contexts = Contexts::read()?;
    context::record(
        &mut contexts,
        &plan.context,
        &cluster_id,
        &plan.view,
        &manager.ssh,
        members,
    );
    if !plan.is_drill {
        contexts.current = Some(plan.context.clone());
    }
    contexts.write()
}

fn print(
    session: &mut Session<'_>,
    servers: &[Server],
    plan: &Plan,
    of_new: &str,
) -> Result<(), Error> {
    let rows = servers
        .iter()
        .zip(&plan.parts)
        .enumerate()
        .map(|(index, (server, part))| {
            let of_member = if plan.moves.has(index) {
                "new address"
            } else {
                "unchanged"
            };
            let result = if part.is_new { of_new } else { of_member };
            (&server.facts, part.is_manager, result)
        });
    servers::print(session, &Vec::from_iter(rows))
}

fn stopped(facts: &Facts, step: &str, error: &str) -> Error {
    let host = &facts.host;
    Error::Servers(format!(
        "{host}: the {step} of swarmd has failed: {error}\nFix the cause, and repeat the command. It continues there."
    ))
}
