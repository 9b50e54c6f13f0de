//! Checks the [quorums](skep_model::quorum) of applications before a command stops their members.

use std::future::ready;

use skep_model::{
    labels::{IGNORE_QUORUM, Labels},
    quorum::{Group, GroupId, Member, Obstacle, State},
};
use skep_proto::v1::{ListServicesRequest, NodeSpec, Service, UpdateServiceRequest};

use crate::{Client, Error, Objects, lookup, update_service};

/// Reads all groups that the caller can see.
pub async fn groups(client: &Client) -> Result<Vec<Group>, Error> {
    let request = ListServicesRequest::default();
    let services = client.control().list_services(request).await?.into_inner();
    let has_group = |service: &Service| GroupId::of(service.spec()).is_some();
    if !services.services.iter().any(has_group) {
        return Ok(Vec::new());
    }
    let all = Objects::read(client).await?;
    Ok(Group::all(&all.services, &all.tasks, &all.nodes))
}

/// The effect of `--ignore-quorum`: nothing waits for the members that were not up when the command began. The others
/// still stop one at a time.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Waiver {
    /// Whether the user has given the flag.
    pub is_given: bool,
    /// The ignored members.
    pub members: Vec<Member>,
}

impl Waiver {
    /// Finds the ignored members. The command must not have changed anything yet.
    pub async fn read(client: &Client, is_given: bool) -> Result<Self, Error> {
        let mut members = Vec::new();
        if is_given {
            let groups = Box::pin(groups(client)).await?.into_iter();
            members.extend(groups.flat_map(|group| group.members));
            members.retain(|member| member.state != State::Up);
        }
        Ok(Self { is_given, members })
    }

    /// Returns why the members on a node must not stop now.
    pub fn obstacle(&self, groups: &[Group], node_id: &str) -> Option<Obstacle> {
        let ignored = Vec::from_iter(self.members.iter().map(|member| member.name.clone()));
        groups.iter().find_map(|group| {
            let mut members = group.on(node_id);
            members.find_map(|member| group.obstacle(member, &ignored))
        })
    }

    /// Applies it to the drain of a node. It ends with that drain.
    pub fn apply_to_drain(&self, spec: &mut NodeSpec) {
        store(&self.members, &mut spec.annotations_mut().labels);
    }

    /// Applies it to the current update of a service. It ends with the next change of that service.
    pub async fn apply_to_update(&self, client: &Client, service_id: &str) -> Result<(), Error> {
        if self.members.is_empty() {
            return Ok(());
        }
        let service = lookup::service(client, service_id).await?;
        let Some(id) = GroupId::of(service.spec()) else {
            return Ok(());
        };
        let mut members = self.members.clone();
        members.retain(|member| member.group == id);
        let request = |mut service: Service| {
            store(&members, &mut service.spec_mut().annotations_mut().labels);
            ready(Ok::<_, Error>(UpdateServiceRequest {
                service_version: service.meta().version,
                service_id: service.id,
                spec: service.spec,
                ..Default::default()
            }))
        };
        if !members.is_empty() {
            Box::pin(update_service(client, service, request)).await?;
        }
        Ok(())
    }
}

fn store(members: &[Member], labels: &mut Labels) {
    let names = Vec::from_iter(members.iter().map(|member| &*member.name)).join(",");
    labels.remove(IGNORE_QUORUM.name);
    labels.extend((!names.is_empty()).then(|| (IGNORE_QUORUM.name.to_owned(), names)));
}
