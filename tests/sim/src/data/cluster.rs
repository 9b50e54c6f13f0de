//! Three managers and three workers, and the names by which a script finds them.

use std::{cell::OnceCell, fs, sync::Arc, time::Duration};

use prost::Message as _;
use rand::seq::IteratorRandom as _;
use skep_orchestrator::standbys;
use skep_proto::{
    skep::standby_record::State,
    v1::{InternalRaftRequest, NodeRole, StoreAction, StoreActionKind, store_action::Target},
};
use skep_store::Proposal;
use tokio::{sync::watch, task::spawn_local, time::sleep};

use super::{
    agent, containers,
    disk::{self, Disk, DiskFault, GROUP, Place, WORKERS},
    managers::{MANAGERS, Managers},
    node::{Node, Presence},
    oracle,
};
use crate::Mutation;

pub(super) struct Cluster {
    pub managers: Arc<Managers>,
    pub workers: [Arc<Node>; 3],
    pub oracle: oracle::Shared,
    first_roles: OnceCell<[&'static str; 3]>,
}

impl Cluster {
    pub async fn start(oracle: oracle::Shared, mutation: Option<Mutation>) -> Self {
        let managers = Managers::start(oracle.clone());
        let boot = |name, id: &str| {
            let node = Arc::new(Node {
                disk: Disk(name),
                id: id.to_owned().into(),
                presence: watch::Sender::new(Presence::Online),
                crash: Default::default(),
                is_full: Default::default(),
                containers: Default::default(),
                lease_turn: Default::default(),
                managers: managers.clone(),
                oracle: oracle.clone(),
                mutation,
            });
            fs::create_dir_all(node.disk.volumes()).expect("the directory of the run is writable");
            spawn_local(agent::run(node.clone()));
            node
        };
        for (member, name) in managers.members.iter().zip(MANAGERS) {
            let action = StoreAction {
                action: StoreActionKind::StoreActionCreate.into(),
                target: Some(Target::Node(agent::member(
                    &member.node_id,
                    NodeRole::Manager,
                ))),
            };
            managers.commit(Proposal {
                data: InternalRaftRequest {
                    id: member.raft_id,
                    action: vec![action],
                }
                .encode_to_vec()
                .into(),
            });
            boot(name, &member.node_id);
        }
        let workers = WORKERS.map(|name| boot(name, ""));
        workers
            .iter()
            .for_each(|node| drop(spawn_local(containers::work(node.clone()))));
        managers.elect(Duration::ZERO).await;
        sleep(Duration::from_secs(6)).await;
        Self {
            managers,
            workers,
            oracle,
            first_roles: OnceCell::new(),
        }
    }

    pub fn node(&self, name: &str) -> &Node {
        self.workers
            .iter()
            .find(|node| node.disk.0 == name)
            .unwrap_or_else(|| panic!("there is no node {name}"))
    }

    /// Returns the node of the database's primary, that of its standby, and the third one.
    fn roles(&self) -> [&'static str; 3] {
        let oracle = self.oracle.lock();
        let standby = standbys::all(&self.managers.snapshot())
            .into_iter()
            .find(|standby| standby.state() == State::Active);
        let holders = [
            oracle.primary(GROUP[0]),
            standby.map(|standby| oracle.disks[&standby.node_id]),
        ];
        let mut names = WORKERS;
        names.sort_by_key(|name| holders.map(|holder| holder.is_none_or(|disk| disk.0 != *name)));
        names
    }

    /// Replaces a placeholder. `FIRST`, `SECOND` and `THIRD` keep the roles that the nodes had at their first use.
    pub fn resolve(&self, word: &str) -> String {
        let among = |words: [&str; 3]| words.iter().position(|own| *own == word);
        if let Some(role) = among(["PRIMARY", "STANDBY", "OTHER"]) {
            return self.roles()[role].to_owned();
        }
        if let Some(role) = among(["FIRST", "SECOND", "THIRD"]) {
            return self.first_roles.get_or_init(|| self.roles())[role].to_owned();
        }
        match word {
            "NODE" => WORKERS[rand::random_range(0..WORKERS.len())].to_owned(),
            "POINT" => {
                let points = disk::scan()
                    .into_iter()
                    .filter_map(|found| match found.place {
                        Place::Standby { point, .. } => point,
                        Place::Volume(_) | Place::Staged => None,
                    });
                points
                    .choose(&mut rand::rng())
                    .unwrap_or_else(|| word.to_owned())
            }
            _ => word.to_owned(),
        }
    }

    pub async fn suffer(&self, node: &Node, fault: DiskFault) {
        let presence = node.presence();
        if fault.needs_reboot() {
            node.set_presence(Presence::PoweredOff);
            sleep(Duration::from_secs(2)).await;
        }
        self.oracle.lock().suffer(node.disk, fault);
        if fault.needs_reboot() && presence != Presence::PoweredOff {
            node.set_presence(Presence::Online);
        }
    }
}
