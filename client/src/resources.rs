//! Reads and writes objects of Skep's own kinds. This also works while the leader is a Docker engine.

use std::{collections::BTreeMap, marker::PhantomData, sync::Arc};

pub use skep_model::resource::Kind;
use skep_model::{
    labels::{Labels, STACK},
    resource::{self, Record},
};
use skep_proto::v1::{
    Annotations, CreateExtensionRequest, CreateResourceRequest, ListResourcesRequest,
    RemoveResourceRequest, Resource, UpdateResourceRequest, list_resources_request::Filters,
};
use tonic::{Code, Status};

use crate::{Client, Error};

/// Returns the names and values of all objects of a kind that the caller sees, ordered by name.
///
/// # Errors
/// Also fails if one of them has a newer version than this program knows.
pub async fn list<K: Kind>(client: &Client) -> Result<Vec<(String, K)>, Error> {
    list_matching(client, Filters::default()).await
}

/// As [`list`], for the objects that belong to a stack.
///
/// # Errors
/// The same as for [`list`].
pub async fn list_of_stack<K: Kind>(
    client: &Client,
    stack: &str,
) -> Result<Vec<(String, K)>, Error> {
    let labels = [(STACK.to_owned(), stack.to_owned())].into();
    list_matching(
        client,
        Filters {
            labels,
            ..Default::default()
        },
    )
    .await
}

async fn list_matching<K: Kind>(
    client: &Client,
    filters: Filters,
) -> Result<Vec<(String, K)>, Error> {
    let (mut all, prefix) = (Vec::new(), resource::name::<K>(""));
    for found in find::<K>(client, filters).await? {
        let name = &found.annotations().name;
        let name = name.strip_prefix(&prefix).unwrap_or(name).to_owned();
        all.push((name, resource::read(&found).map_err(unusable)?));
    }
    all.sort_by(|a, b| a.0.cmp(&b.0));
    Ok(all)
}

/// Returns the labels of the objects that belong to a stack, by the names of the objects.
///
/// # Errors
/// [`Error::Disconnected`] and [`Error::Refused`]
pub async fn labels_of_stack<K: Kind>(
    client: &Client,
    stack: &str,
) -> Result<BTreeMap<String, Labels>, Error> {
    let labels = [(STACK.to_owned(), stack.to_owned())].into();
    let (found, prefix) = (
        find::<K>(
            client,
            Filters {
                labels,
                ..Default::default()
            },
        )
        .await?,
        resource::name::<K>(""),
    );
    let all = found.into_iter().filter_map(|found| found.annotations);
    Ok(all
        .map(|own| (own.name.replacen(&prefix, "", 1), own.labels))
        .collect())
}

/// Returns an object, if it exists and the caller sees it.
///
/// # Errors
/// Also fails if it has a newer version than this program knows.
pub async fn get<K: Kind>(client: &Client, name: &str) -> Result<Option<K>, Error> {
    let found = find::<K>(client, by_name(resource::name::<K>(name))).await?;
    found
        .first()
        .map(resource::read)
        .transpose()
        .map_err(unusable)
}

/// Changes an object, or creates it from the default value. A new one belongs to `stack`.
///
/// # Errors
/// Fails without a change if somebody else writes the object meanwhile, or if it has fields that this program does not
/// know.
pub async fn change<K: Kind>(
    client: &Client,
    name: &str,
    stack: Option<&str>,
    change: impl FnOnce(&mut K),
) -> Result<K, Error> {
    let always = |value: &mut K| {
        change(value);
        true
    };
    change_if(client, name, stack, always).await
}

/// As [`change`], but writes nothing if `change` returns `false`.
///
/// # Errors
/// The same as for [`change`].
pub async fn change_if<K: Kind>(
    client: &Client,
    name: &str,
    stack: Option<&str>,
    change: impl FnOnce(&mut K) -> bool,
) -> Result<K, Error> {
    change_with_labels(client, name, stack, Labels::new(), change).await
}

/// As [`change_if`], and also adds labels to the object.
///
/// # Errors
/// The same as for [`change`].
pub async fn change_with_labels<K: Kind>(
    client: &Client,
    name: &str,
    stack: Option<&str>,
    labels: Labels,
    change: impl FnOnce(&mut K) -> bool,
) -> Result<K, Error> {
    let mut handle = Handle::new(client, name, stack);
    handle.write(labels, change).await
}

/// An object that one client changes several times. The handle remembers what it has written, so that the next change
/// needs no read.
#[derive(Debug)]
pub struct Handle<K> {
    client: Client,
    /// The name of the resource.
    name: String,
    stack: Option<String>,
    expected: Expected,
    kind: PhantomData<fn() -> K>,
}

/// The stored resource, as far as a handle knows it.
#[derive(Debug, Default)]
enum Expected {
    #[default]
    Unknown,
    Absent,
    Stored(Arc<Resource>),
}

impl<K: Kind> Handle<K> {
    /// Creates the handle of an object that may exist. A new one belongs to `stack`.
    pub fn new(client: &Client, name: &str, stack: Option<&str>) -> Self {
        Self {
            client: client.clone(),
            name: resource::name::<K>(name),
            stack: stack.map(str::to_owned),
            expected: Expected::Unknown,
            kind: PhantomData,
        }
    }

    /// Lets the first change try to create the object with one call. That fails for the first object of a kind.
    #[must_use]
    pub fn expect_absent(self) -> Self {
        Self {
            expected: Expected::Absent,
            ..self
        }
    }

    /// As [`change_with_labels`]. If the stored object is not the expected one, `change` is called again with it.
    ///
    /// # Errors
    /// The same as for [`change`].
    pub async fn change(
        &mut self,
        labels: Labels,
        mut change: impl FnMut(&mut K) -> bool,
    ) -> Result<K, Error> {
        if !matches!(self.expected, Expected::Unknown) {
            match self.write(labels.clone(), &mut change).await {
                Err(error) if !error.is_transient() => {}
                result => return result,
            }
        }
        self.write(labels, change).await
    }

    /// Removes the object, if it exists.
    ///
    /// # Errors
    /// [`Error::Disconnected`] and [`Error::Refused`]
    pub async fn remove(&mut self) -> Result<(), Error> {
        if let Some(stored) = self.take_stored().await? {
            let resource_id = stored.id.clone();
            let mut control = self.client.control();
            control
                .remove_resource(RemoveResourceRequest { resource_id })
                .await?;
        }
        Ok(())
    }

    /// Leaves the state unknown, because the caller's write can fail or be cancelled.
    async fn take_stored(&mut self) -> Result<Option<Arc<Resource>>, Error> {
        Ok(match std::mem::take(&mut self.expected) {
            Expected::Absent => None,
            Expected::Stored(stored) => Some(stored),
            Expected::Unknown => {
                let mut found = find::<K>(&self.client, by_name(self.name.clone())).await?;
                found.pop().map(Arc::new)
            }
        })
    }

    async fn write(
        &mut self,
        labels: Labels,
        change: impl FnOnce(&mut K) -> bool,
    ) -> Result<K, Error> {
        let is_registered = matches!(self.expected, Expected::Absent);
        let old = self.take_stored().await?.map(|it| Record::<K>::of(&it));
        let whole = old.as_ref().map(|old| {
            old.check_writable()
                .and_then(|()| resource::read(old.resource()))
        });
        let mut value = whole.transpose().map_err(unusable)?.unwrap_or_default();
        if !change(&mut value) {
            return Ok(value);
        }
        let written = match old {
            Some(old) => update(&self.client, old.with(&value).map_err(unusable)?, labels).await?,
            None => {
                if !is_registered {
                    register::<K>(&self.client).await?;
                }
                let mut new = resource::new(self.name.clone(), &value, self.stack.as_deref());
                new.annotations_mut().labels.extend(labels);
                create(&self.client, new).await?
            }
        };
        self.expected = written.map_or(Expected::Unknown, |it| Expected::Stored(Arc::new(it)));
        Ok(value)
    }
}

async fn update(
    client: &Client,
    mut changed: Resource,
    labels: Labels,
) -> Result<Option<Resource>, Status> {
    let has_labels = !labels.is_empty();
    changed.annotations_mut().labels.extend(labels);
    let request = UpdateResourceRequest {
        resource_version: changed.meta().version,
        resource_id: changed.id,
        annotations: changed.annotations.filter(|_| has_labels),
        payload: changed.payload,
    };
    let reply = client.control().update_resource(request).await?;
    Ok(reply.into_inner().resource)
}

async fn create(client: &Client, new: Resource) -> Result<Option<Resource>, Status> {
    let request = CreateResourceRequest {
        annotations: new.annotations,
        kind: new.kind,
        payload: new.payload,
    };
    let reply = client.control().create_resource(request).await?;
    Ok(reply.into_inner().resource)
}

/// Creates the extension that the resources of a kind need, unless it exists.
async fn register<K: Kind>(client: &Client) -> Result<(), Status> {
    let request = CreateExtensionRequest {
        annotations: Some(Annotations {
            name: K::NAME.to_owned(),
            ..Default::default()
        }),
        description: String::new(),
    };
    match client.control().create_extension(request).await {
        Err(status) if status.code() != Code::AlreadyExists => Err(status),
        _ => Ok(()),
    }
}

/// Removes an object, if it exists.
///
/// # Errors
/// [`Error::Disconnected`] and [`Error::Refused`]
pub async fn remove<K: Kind>(client: &Client, name: &str) -> Result<(), Error> {
    Handle::<K>::new(client, name, None).remove().await
}

pub(crate) fn by_name(name: String) -> Filters {
    Filters {
        names: vec![name],
        ..Default::default()
    }
}

pub(crate) async fn find<K: Kind>(
    client: &Client,
    filters: Filters,
) -> Result<Vec<Resource>, Error> {
    let filters = Some(Filters {
        kind: K::NAME.to_owned(),
        ..filters
    });
    let found = client
        .control()
        .list_resources(ListResourcesRequest { filters })
        .await?;
    Ok(found.into_inner().resources)
}

fn unusable(error: resource::Error) -> Error {
    Status::failed_precondition(error.to_string()).into()
}
