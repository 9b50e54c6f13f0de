//! Changes of resources. A caller with limits writes only the locks, revisions and expiries of its stacks, the origins of
//! their images, and their users.

use skep_model::{
    cluster_image::{BUILT_BY, PUSHED, owner},
    resource::{self, Kind},
    rights::Level,
    stack::BY_HAND,
    team,
    user::{self, MAX_USERS, lineage},
};
use skep_proto::{
    Any,
    skep::{ClusterImage, StackLock, StackRevision, StackService, User, VolumeRecord},
    v1::{
        Annotations, CreateExtensionRequest, CreateResourceRequest, CreateResourceResponse,
        GetResourceRequest, RemoveResourceRequest, Resource, UpdateResourceRequest,
        UpdateResourceResponse,
    },
};
use skep_proto_internal::expiry::StackExpiry;
use tonic::Status;

use super::{Guard, denied, facts::Facts, sight::Owned as _};
use crate::users::records;

/// Reads a payload that is then rewritten.
fn read<K: Kind>(payload: &Any) -> Result<K, Status> {
    let value = K::decode(&*payload.value)
        .ok()
        .filter(|value| resource::payload(value) == *payload);
    value.ok_or_else(|| {
        Status::failed_precondition(
            "this manager cannot validate the resource, which may be in a newer format; \
             upgrade swarmd",
        )
    })
}

impl Guard {
    pub(super) fn check_extension(&self, request: &CreateExtensionRequest) -> Result<(), Status> {
        let plain = |name: &str| Annotations {
            name: name.to_owned(),
            ..Default::default()
        };
        match [StackLock::NAME, StackRevision::NAME, StackExpiry::NAME]
            .iter()
            .any(|name| request.annotations == Some(plain(name)))
        {
            true => self.require_any(Level::Deployer),
            false if request.annotations == Some(plain(User::NAME)) => {
                self.require_any(Level::Admin)
            }
            false => self.require(Level::Admin, None),
        }
    }

    pub(super) async fn create_resource(
        &self,
        request: CreateResourceRequest,
    ) -> Result<CreateResourceResponse, Status> {
        let CreateResourceRequest {
            annotations,
            kind,
            payload,
        } = request;
        let new = Resource {
            annotations,
            kind,
            payload,
            ..Default::default()
        };
        let Resource {
            annotations,
            kind,
            payload,
            ..
        } = self.admit_record(new).await?;
        let request = CreateResourceRequest {
            annotations,
            kind,
            payload,
        };
        Ok(self.control().create_resource(request).await?.into_inner())
    }

    pub(super) async fn update_resource(
        &self,
        mut request: UpdateResourceRequest,
    ) -> Result<UpdateResourceResponse, Status> {
        let stored = self.visible_record(&request.resource_id).await?;
        if self.is_own_origin(&stored, &request) {
            return Ok(self.control().update_resource(request).await?.into_inner());
        }
        self.check_record(&stored)?;
        let new = Resource {
            annotations: request.annotations.clone().or(stored.annotations),
            payload: request.payload.take().or(stored.payload),
            ..stored
        };
        request.payload = self.admit_record(new).await?.payload;
        Ok(self.control().update_resource(request).await?.into_inner())
    }

    pub(super) async fn check_resource_removal(
        &self,
        request: RemoveResourceRequest,
    ) -> Result<(), Status> {
        let stored = self.visible_record(&request.resource_id).await?;
        if stored.kind == StackExpiry::NAME {
            self.require_for(Level::Admin, stored.labels())?;
        }
        self.check_record(&stored)
    }

    /// Whether an update only notes the origin of an image whose names all belong to the caller's stacks.
    fn is_own_origin(&self, stored: &Resource, request: &UpdateResourceRequest) -> bool {
        let without_origin = |mut annotations: Annotations| {
            annotations
                .labels
                .retain(|name, _| name != PUSHED && name != BUILT_BY);
            annotations
        };
        let is_own = |name: &String| {
            owner(name).is_some_and(|(stack, _)| self.rights().may(Level::Deployer, Some(stack)))
        };
        let Some(new) = request
            .annotations
            .as_ref()
            .filter(|_| request.payload.is_none())
        else {
            return false;
        };
        resource::read(stored).is_ok_and(|image: ClusterImage| {
            !image.names.is_empty() && image.names.iter().all(is_own)
        }) && stored
            .labels()
            .iter()
            .all(|(name, value)| new.labels.get(name) == Some(value))
            && without_origin(new.clone()) == without_origin(stored.annotations().clone())
    }

    /// Returns a stored record that the caller sees.
    async fn visible_record(&self, id: &str) -> Result<Resource, Status> {
        self.require_any(Level::Deployer)?;
        let request = GetResourceRequest {
            resource_id: id.to_owned(),
        };
        let stored = self
            .control()
            .get_resource(request)
            .await?
            .into_inner()
            .resource
            .unwrap_or_default();
        if !self.rights().is_full() && !stored.clone().show(&self.sight()) {
            return Err(super::objects::not_found("resource", id));
        }
        Ok(stored)
    }

    /// Checks the kind, the name and the labels of a record, and the rights of a user.
    fn check_record(&self, record: &Resource) -> Result<(), Status> {
        let annotations = record.annotations();
        let name = annotations
            .name
            .strip_prefix(&format!("{}/", record.kind))
            .unwrap_or_default();
        let is_in_place = match &*record.kind {
            _ if self.rights().is_full() => return Ok(()),
            StackLock::NAME | StackExpiry::NAME => {
                name == self.require_for(Level::Deployer, record.labels())?
            }
            StackRevision::NAME => {
                let stack = self.require_for(Level::Deployer, record.labels())?;
                resource::read(record).is_ok_and(|revision: StackRevision| {
                    name == format!("{stack}/{}", revision.number)
                })
            }
            User::NAME => {
                let user = resource::read(record).map_err(|error| denied(error.to_string()))?;
                self.rights().check_user(&user).map_err(denied)?;
                user::check_name(name).is_ok() && annotations.labels.is_empty()
            }
            _ => false,
        };
        match is_in_place && annotations.indices.is_empty() {
            true => Ok(()),
            false => self.require(Level::Admin, None),
        }
    }

    /// Checks a record that is to be written, and names its author in it.
    async fn admit_record(&self, mut record: Resource) -> Result<Resource, Status> {
        self.check_record(&record)?;
        let (author, has_limits) = (
            self.rights().user().map(str::to_owned),
            !self.rights().is_full(),
        );
        let payload = record.payload.clone().unwrap_or_default();
        record.payload = Some(match &*record.kind {
            StackLock::NAME => {
                let lock: StackLock = read(&payload)?;
                resource::payload(&StackLock {
                    user: author.unwrap_or(lock.user),
                    ..lock
                })
            }
            StackRevision::NAME => {
                let mut revision: StackRevision = read(&payload)?;
                revision.user = match author {
                    Some(author) if revision.user.starts_with(BY_HAND) => {
                        format!("{BY_HAND}, found by {author}")
                    }
                    author => author.unwrap_or(revision.user),
                };
                if has_limits {
                    Box::pin(self.tame(
                        self.require_for(Level::Deployer, record.labels())?,
                        &mut revision,
                    ))
                    .await?;
                }
                resource::payload(&revision)
            }
            StackExpiry::NAME if has_limits => {
                resource::payload(&self.admit_expiry(&record, read(&payload)?).await?)
            }
            User::NAME => {
                let user: User = read(&payload)?;
                self.rights().check_new_user(&user).map_err(denied)?;
                self.check_keys(&record.annotations().name, &user)?;
                resource::payload(&User {
                    added_by: self
                        .issuer(&record, &user, author.unwrap_or_default())
                        .await?,
                    ..user
                })
            }
            _ => return Ok(record),
        });
        Ok(record)
    }

    /// An expiry deletes data without an admin. So it must be older than its stack, and spare the volumes that are older.
    async fn admit_expiry(
        &self,
        record: &Resource,
        mut expiry: StackExpiry,
    ) -> Result<StackExpiry, Status> {
        let stack = self.require_for(Level::Deployer, record.labels())?;
        if !record.id.is_empty() {
            let stored = resource::read::<StackExpiry>(&self.visible_record(&record.id).await?);
            expiry.older_volumes = stored
                .map_err(|error| denied(error.to_string()))?
                .older_volumes;
            return Ok(expiry);
        }
        let start = format!("{stack}/");
        let (facts, history, volumes) = tokio::try_join!(
            self.facts(stack),
            self.stored::<StackRevision>(&start),
            self.stored::<VolumeRecord>("")
        )?;
        if !history.is_empty() || facts.own_services().next().is_some() {
            return Err(denied(format!(
                "the stack {stack} was created without an expiry"
            )));
        }
        let names = volumes
            .iter()
            .filter_map(|found| resource::read::<VolumeRecord>(found).ok())
            .map(|volume| volume.name);
        expiry
            .older_volumes
            .extend(names.filter(|name| team::is_volume_of(name, stack)));
        expiry.older_volumes.sort();
        expiry.older_volumes.dedup();
        Ok(expiry)
    }

    /// Returns `added_by` for a user that `author` writes.
    async fn issuer(
        &self,
        record: &Resource,
        new: &User,
        author: String,
    ) -> Result<String, Status> {
        if record.id.is_empty() {
            return Ok(author);
        }
        let prefix = resource::name::<User>("");
        let name_of = |record: &Resource| {
            record
                .annotations()
                .name
                .trim_start_matches(&prefix)
                .to_owned()
        };
        let stored = self.stored::<User>("").await?;
        let users = lineage::Users::from_iter(
            stored
                .iter()
                .filter_map(|found| Some((name_of(found), resource::read(found).ok()?))),
        );
        let name = name_of(record);
        let Some(old) = users.get(&name) else {
            return Ok(author);
        };
        // Both users would seem to come from each other, and no longer from the admin who has added the first.
        if lineage::is_rekeyed(old, new)
            && !old.added_by.is_empty()
            && !self.rights().is_full()
            && lineage::descendants(&users, std::slice::from_ref(&name)).contains(&author.as_str())
        {
            return Err(denied(format!(
                "{author} was added through {name}, so another admin must replace the key of {name}"
            )));
        }
        Ok(lineage::added_by(&name, old, new, &author))
    }

    /// A key that two records have would give one user the name of the other.
    fn check_keys(&self, name: &str, user: &User) -> Result<(), Status> {
        let snapshot = self.shared.store.snapshot();
        let others = Vec::from_iter(
            records::<User>(&snapshot).filter(|(other, _)| resource::name::<User>(other) != name),
        );
        let is_taken = |key| {
            others
                .iter()
                .any(|(_, other)| [&other.key, &other.invitation].contains(&key))
        };
        match [&user.key, &user.invitation]
            .into_iter()
            .any(|key| !key.is_empty() && is_taken(key))
        {
            true => Err(denied("another user has this key")),
            false if others.len() >= MAX_USERS => {
                Err(denied(format!("a cluster has at most {MAX_USERS} users")))
            }
            false => Ok(()),
        }
    }

    /// The rollback of an admin applies a revision. So it keeps only the specs that the caller could have deployed, and
    /// those that the history has already. It leaves the other services alone.
    async fn tame(&self, stack: &str, revision: &mut StackRevision) -> Result<(), Status> {
        let start = format!("{stack}/");
        let (facts, history) =
            tokio::try_join!(self.facts(stack), self.stored::<StackRevision>(&start))?;
        let history = Vec::from_iter(
            history
                .iter()
                .filter_map(|found| resource::read::<StackRevision>(found).ok()),
        );
        let is_known = |service: &StackService| {
            history
                .iter()
                .any(|earlier| earlier.spec().services.contains(service))
        };
        let Some(wanted) = &mut revision.spec else {
            return Ok(());
        };
        wanted.networks.retain(|network| {
            facts.owns(network.annotations()) && team::check_network(network).is_ok()
                || history
                    .iter()
                    .any(|earlier| earlier.spec().networks.contains(network))
        });
        let mut left = Vec::new();
        for service in std::mem::take(&mut wanted.services) {
            match is_known(&service) || self.is_allowed(&facts, &service).await {
                true => wanted.services.push(service),
                false => left.push(service.spec().annotations().name.clone()),
            }
        }
        for service in &mut wanted.services {
            service
                .dependencies
                .retain(|needed| !left.contains(&needed.service));
        }
        wanted.inactive.append(&mut left);
        Ok(())
    }

    async fn is_allowed(&self, facts: &Facts, service: &StackService) -> bool {
        for spec in [service.spec()].into_iter().chain(&service.docker_spec) {
            let (stored, mut spec) = (
                facts.service(&spec.annotations().name),
                facts.with_ids(spec.clone()),
            );
            if !facts.owns(spec.annotations())
                || self.admit(facts, &mut spec, stored).await.is_err()
            {
                return false;
            }
        }
        true
    }
}
