//! Reads and writes objects of Skep's own kinds. This also works while the leader is a Docker engine.

use std::{collections::BTreeMap, sync::Arc};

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
    let (name, mut control) = (resource::name::<K>(name), client.control());
    let found = find::<K>(client, by_name(name.clone())).await?.pop();
    let old = found.map(|found| Record::<K>::of(&Arc::new(found)));
    let whole = old.as_ref().map(|old| {
        old.check_writable()
            .and_then(|()| resource::read(old.resource()))
    });
    let mut value = whole.transpose().map_err(unusable)?.unwrap_or_default();
    if !change(&mut value) {
        return Ok(value);
    }
    if let Some(old) = old {
        let (mut changed, has_labels) = (old.with(&value).map_err(unusable)?, !labels.is_empty());
        changed.annotations_mut().labels.extend(labels);
        let request = UpdateResourceRequest {
            resource_version: changed.meta().version,
            resource_id: changed.id,
            annotations: changed.annotations.filter(|_| has_labels),
            payload: changed.payload,
        };
        control.update_resource(request).await?;
        return Ok(value);
    }
    let extension = CreateExtensionRequest {
        annotations: Some(Annotations {
            name: K::NAME.to_owned(),
            ..Default::default()
        }),
        description: String::new(),
    };
    if let Err(status) = control.create_extension(extension).await
        && status.code() != Code::AlreadyExists
    {
        return Err(status.into());
    }
    let mut new = resource::new(name, &value, stack);
    new.annotations_mut().labels.extend(labels);
    let Resource {
        annotations,
        kind,
        payload,
        ..
    } = new;
    let request = CreateResourceRequest {
        annotations,
        kind,
        payload,
    };
    control.create_resource(request).await?;
    Ok(value)
}

/// Removes an object, if it exists.
///
/// # Errors
/// [`Error::Disconnected`] and [`Error::Refused`]
pub async fn remove<K: Kind>(client: &Client, name: &str) -> Result<(), Error> {
    for found in find::<K>(client, by_name(resource::name::<K>(name))).await? {
        let request = RemoveResourceRequest {
            resource_id: found.id,
        };
        client.control().remove_resource(request).await?;
    }
    Ok(())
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
