//! Decides about a volume or directory that is new for a service, from the copies and containers that nodes have.

use std::path::Path;

use skep_model::{
    ability::Ability,
    labels::{STACK, TOGETHER},
    reason::CopyState,
    service::{container, is_global},
    volume::{
        self,
        account::Account,
        directory::{self, is_directory},
        starts_empty, writers,
    },
};
use skep_proto::{skep::LocalVolume, v1::ServiceSpec};
use skep_proto_internal::inventory::{VolumeReport, inventory_node};

use super::wanted::{Extras, Home, allows, data, first_task, is_spread};
use crate::State;

/// The directories in which each node has equivalent files, such as certificates.
const INSTALLED: [&str; 5] = ["/etc", "/usr", "/bin", "/sbin", "/lib"];

/// A service that begins to mount the data.
#[derive(Clone, Copy)]
pub(super) struct User<'a> {
    pub spec: &'a ServiceSpec,
    /// The node of its only task so far.
    pub last_node_id: Option<&'a String>,
}

impl User<'_> {
    fn declares_external(&self, name: &str) -> bool {
        let mut mounts = volume::named(self.spec.task()).filter(|mount| mount.source == name);
        mounts.any(|mount| {
            mount
                .volume_options
                .iter()
                .all(|options| !options.labels.contains_key(STACK))
        })
    }

    /// Whether the service would write to one copy, and hide all others.
    fn needs_one_copy(&self, name: &str) -> bool {
        let is_apart =
            is_spread(self.spec) || TOGETHER.get(&self.spec.annotations().labels) == Some(false);
        let writes = data(self.spec)
            .iter()
            .any(|mounted| mounted.name == name && !mounted.is_readonly);
        writes && !is_apart && !starts_empty(self.spec)
    }
}

/// A volume or directory with the answers of the nodes.
pub(super) struct Existing<'a> {
    pub state: &'a State,
    pub name: &'a str,
    pub account: &'a Account,
}

impl Existing<'_> {
    /// Refuses a second writer before anything changes. Its task would wait, and start as soon as the container restarts.
    pub fn check_writers(&self, users: &[User<'_>], extras: &mut Extras) {
        let Self {
            state,
            name,
            account,
        } = *self;
        for user in users {
            let task = first_task(user.spec);
            if !writers::guarded(&task).contains(name) {
                continue;
            }
            let home = state.home(name).filter(|_| !is_global(user.spec));
            for report in account
                .volume_reports
                .iter()
                .filter(|report| report.name == name)
            {
                let may_meet = home.map_or_else(
                    || self.may_run(&[*user], &report.node_id),
                    |id| id == report.node_id,
                );
                for other in report
                    .writers
                    .iter()
                    .filter(|other| may_meet && writers::excludes(other, &task, name))
                {
                    let node = state.node_name(&report.node_id);
                    extras
                        .errors
                        .push(format!("on {node}, {}", writers::refusal(other, name)));
                }
            }
        }
    }

    /// Returns an error if a record would make the services start empty or on old files, although a node has better ones.
    pub fn check_primary(&self, users: &[User<'_>]) -> Option<String> {
        let Self {
            state,
            name,
            account,
        } = *self;
        users
            .iter()
            .find(|user| !is_global(user.spec) && user.needs_one_copy(name))?;
        if let Some(refusal) = empty_start(account, name).or_else(|| self.changed_in_engine()) {
            return Some(refusal);
        }
        // A later generation has the content that the user has chosen.
        let record = state
            .primary(name)
            .filter(|record| record.generation == 0)?;
        let primary = account
            .copy(name, &record.node_id)
            .filter(|copy| copy.answered && !is_filled(copy))?;
        let other = account.hidden_by(primary).next()?;
        let [here, there] = [primary, other].map(|copy| state.node_name(&copy.node_id));
        Some(format!(
            "{name} has no files on {here}, where its tasks would run, but it has some on {there}; continue with those by \
             `swarmctl volume use {name} --node {there}`, or start empty by `swarmctl volume use {name} --empty --node {here}`"
        ))
    }

    /// Tells what the services get from a recorded volume that Docker has deleted, or that hides files on another node.
    pub fn review_primary(&self, users: &[User<'_>], extras: &mut Extras) {
        let Self {
            state,
            name,
            account,
        } = *self;
        let has_writer = users
            .iter()
            .any(|user| !is_global(user.spec) && user.needs_one_copy(name));
        let Some(primary) = account
            .primary(name)
            .filter(|copy| has_writer && copy.answered && !is_directory(name))
        else {
            return;
        };
        let node = state.node_name(&primary.node_id);
        for other in account.hidden_by(primary) {
            let there = state.node_name(&other.node_id);
            extras.warnings.push(format!(
                "{there} has files in {name} that no task sees, because the tasks get the copy on {node}; to switch, run \
                 `swarmctl volume use {name} --node {there}`"
            ));
        }
        if !account.is_created_anew(primary) {
            return;
        }
        match users.iter().any(|user| user.declares_external(name)) {
            true => extras.errors.push(format!(
                "the external volume {name} no longer exists on {node}; restore it with `swarmctl volume import {name} FILE --node {node}`, \
                 or start empty with `swarmctl volume use {name} --empty --node {node}`"
            )),
            false => extras.warnings.push(format!(
                "{name} is not on the disk of {node}, so it starts empty"
            )),
        }
    }

    /// Chooses the node whose copy the services get. The data has no record yet.
    pub fn locate(&self, mut users: Vec<User<'_>>, extras: &mut Extras) {
        let Self {
            state,
            name,
            account,
        } = *self;
        users.retain(|user| {
            !is_global(user.spec) && data(user.spec).iter().any(|mounted| mounted.name == name)
        });
        if users.is_empty() {
            return;
        }
        let is_external = users.iter().any(|user| user.declares_external(name));
        let needs_one_copy = users.iter().any(|user| user.needs_one_copy(name));
        let is_in_use = account
            .copies(name)
            .any(|copy| self.is_in_use(&users, copy));
        if let Some(refusal) = self
            .in_unused_engine()
            .filter(|_| needs_one_copy && !is_in_use)
        {
            return extras.errors.push(refusal);
        }
        // An engine does not tell which volumes it has.
        let is_known = state
            .nodes
            .iter()
            .all(|node| Ability::Compose.is_on(node) || !Ability::VolumeOptions.is_on(node));
        if account.copies(name).next().is_none() && is_known && is_external {
            return extras.errors.push(format!(
                "the external volume {name} does not exist on any node that answers; create it with `swarmctl volume create {name} --node NODE`"
            ));
        }

        let is_installed = INSTALLED.iter().any(|dir| Path::new(name).starts_with(dir));
        match self.candidates(&users, is_external || is_directory(name))[..] {
            [] if needs_one_copy => {
                extras.errors.extend(only_on_standby(account, name));
                self.check_answers(&users, extras);
            }
            [] => {}
            [copy] => {
                if needs_one_copy && !is_filled(copy) {
                    self.check_answers(&users, extras);
                }
                extras.homes.insert(Home {
                    name: name.to_owned(),
                    node_id: copy.node_id.clone(),
                });
            }
            _ if (is_installed || !needs_one_copy)
                && account.copies(name).filter(|copy| is_filled(copy)).count()
                    == state.nodes.len() => {}
            ref several => {
                let mut nodes =
                    Vec::from_iter(several.iter().map(|copy| state.node_name(&copy.node_id)));
                nodes.sort_unstable();
                let text = format!(
                    "{} each have files in {name}; choose the node with the right data by `swarmctl volume create {name} --node NODE`",
                    nodes.join(", ")
                );
                match needs_one_copy {
                    true => extras.errors.push(text),
                    false => extras.warnings.push(text),
                }
            }
        }
    }

    /// Returns the best copies. An empty one counts only if the user has prepared it, and on no other node.
    fn candidates(&self, users: &[User<'_>], is_prepared: bool) -> Vec<&LocalVolume> {
        let mut copies = Vec::from_iter(
            self.account
                .copies(self.name)
                .filter(|copy| !is_stale(copy)),
        );
        if let Some(used) = copies.iter().find(|copy| self.is_in_use(users, copy)) {
            return vec![*used];
        }
        if copies.len() > 1 || !is_prepared {
            copies.retain(|copy| is_filled(copy));
        }
        if copies.iter().any(|copy| self.may_run(users, &copy.node_id)) {
            copies.retain(|copy| self.may_run(users, &copy.node_id));
        }
        copies
    }

    /// Whether a service has run on this copy with the rules of Swarm.
    fn is_in_use(&self, users: &[User<'_>], copy: &LocalVolume) -> bool {
        let there = users
            .iter()
            .filter(|user| user.last_node_id == Some(&copy.node_id));
        let stored = there.filter_map(|user| {
            container(
                self.state
                    .service(&user.spec.annotations().name)?
                    .spec()
                    .task(),
            )
        });
        stored.flat_map(|spec| &spec.mounts).any(|mount| {
            let path = directory::of(mount).and_then(directory::name);
            path.as_ref().unwrap_or(&mount.source) == self.name
        })
    }

    /// Explains the way to a volume that only a Docker engine beside the executor `oci` can mount.
    fn in_unused_engine(&self) -> Option<String> {
        let (name, mut reports) = (self.name, self.account.volume_reports.iter());
        let report =
            reports.find(|report| report.name == name && !report.engine_path.is_empty())?;
        let (node, import) = (
            self.state.node_name(&report.node_id),
            self.import_steps(report),
        );
        Some(format!(
            "Docker on {node} has files in {name}, but {node} runs its tasks without Docker; {import}. \
             To go on without these files, run `swarmctl volume create {name} --node NODE`"
        ))
    }

    /// Does the same if a container has gone on writing to that volume after its import.
    fn changed_in_engine(&self) -> Option<String> {
        let (name, primary) = (self.name, self.account.primary(self.name)?);
        let report = self
            .account
            .report(primary)
            .filter(|report| report.engine_is_newer)?;
        let (node, import) = (
            self.state.node_name(&report.node_id),
            self.import_steps(report),
        );
        Some(format!(
            "Docker's volume {name} on {node} has changed since its import; to replace the imported data, {import}. \
             To go on without these changes, run `swarmctl volume use {name} --node {node}`"
        ))
    }

    fn import_steps(&self, report: &VolumeReport) -> String {
        let (name, path) = (self.name, &report.engine_path);
        format!(
            "stop the containers that use the volume, run `tar -cf {name}.tar --numeric-owner -C {path} .` there, and then \
             `swarmctl volume import {name} {name}.tar --node {}`",
            self.state.node_name(&report.node_id)
        )
    }

    /// Names the nodes that may have the data of a service that is about to start empty.
    fn check_answers(&self, users: &[User<'_>], extras: &mut Extras) {
        let Self {
            state,
            name,
            account,
        } = *self;
        for id in state
            .nodes
            .iter()
            .map(|node| &node.id)
            .filter(|id| self.may_run(users, id))
        {
            let node = state.node_name(id);
            if account.node_state(id) == Some(inventory_node::State::Unreachable) {
                extras.errors.push(format!(
                    "{node} does not answer, and may have data in {name}; deploy again later, or start empty on another node with `swarmctl volume create {name} --node NODE`"
                ));
            } else if state.is_down(id) {
                extras.warnings.push(format!(
                    "{name} starts empty; {node} is down, and was not searched for its data"
                ));
            }
        }
    }

    fn may_run(&self, users: &[User<'_>], node_id: &str) -> bool {
        let node = self.state.nodes.iter().find(|node| node.id == node_id);
        node.is_some_and(|node| users.iter().all(|user| allows(user.spec, node)))
    }
}

fn is_filled(copy: &LocalVolume) -> bool {
    copy.stored.as_ref().is_some_and(|stored| !stored.empty)
}

fn is_stale(copy: &LocalVolume) -> bool {
    CopyState::of(copy) == CopyState::Outdated
}

/// Returns an error if the tasks of a volume would start empty, although its standby or a move's stale copy has files.
pub(crate) fn empty_start(account: &Account, name: &str) -> Option<String> {
    only_on_standby(account, name).or_else(|| {
        let emptied = account.emptied_after_move(name)?;
        (!emptied.has_restarted).then(|| format!("{emptied}; {}", emptied.remedy()))
    })
}

fn only_on_standby(account: &Account, name: &str) -> Option<String> {
    let node = account.node_name(&account.only_on_standby(name)?.node_id);
    let start_empty = match account.primary(name) {
        Some(primary) => format!(
            "use {name} --empty --node {}",
            account.node_name(&primary.node_id)
        ),
        None => format!("create {name} --node NODE"),
    };
    Some(format!(
        "only the standby on {node} has the files of {name}; continue with them by `swarmctl volume failover {name}`, or start empty by `swarmctl volume {start_empty}`"
    ))
}
