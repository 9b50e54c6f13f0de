//! Skep's own kinds of objects. They are stored as SwarmKit's `Resource`, which Docker's managers and older versions of
//! Skep replicate unchanged. With a new table, the former would diverge and the latter would stop.
//!
//! A new kind needs a message and an implementation of [`Kind`].

use prost::Message;
use skep_proto::{Any, v1::Resource};

/// The payload of a kind of resource.
///
/// A caller that sees the services of a stack also sees the resources with its label. So a payload must not hold keys
/// or the data of secrets.
pub trait Kind: Message + Default {
    /// The name of the kind, such as `skep.stack`. An extension with this name registers it.
    const NAME: &'static str;

    /// The version of the payload. A change that an older program would misread needs a new one. A new field does not.
    const VERSION: u32;
}

/// The reason why a resource cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// It was not written for this kind, or it is damaged.
    #[error("the resource {0} cannot be read; remove it")]
    Unreadable(String),
    /// A newer program has written it.
    #[error("a newer version of Skep has written the resource {0}; upgrade this program")]
    TooNew(String),
}

/// Returns the name of a resource. It begins with the kind, because names are unique across all kinds.
pub fn name<K: Kind>(name: &str) -> String {
    format!("{}/{name}", K::NAME)
}

/// Returns the payload for a value.
pub fn payload<K: Kind>(value: &K) -> Any {
    Any {
        type_url: format!("{}/v{}", K::NAME, K::VERSION),
        value: value.encode_to_vec(),
    }
}

/// Returns the value of a resource, without the fields that this program does not know.
///
/// # Errors
/// [`Error::TooNew`] if its version is above [`Kind::VERSION`].
pub fn read<K: Kind>(resource: &Resource) -> Result<K, Error> {
    let name = || resource.annotations().name.clone();
    let payload = resource
        .payload
        .as_ref()
        .filter(|_| resource.kind == K::NAME);
    let version = payload.and_then(|it| {
        it.type_url
            .strip_prefix(K::NAME)?
            .strip_prefix("/v")?
            .parse::<u32>()
            .ok()
    });
    match payload.zip(version) {
        Some((_, version)) if version > K::VERSION => Err(Error::TooNew(name())),
        Some((payload, _)) => K::decode(&*payload.value).map_err(|_| Error::Unreadable(name())),
        None => Err(Error::Unreadable(name())),
    }
}

/// Returns as much of a resource as this program can read, and the error of [`read_whole`] if a newer program has written
/// it. Such a resource must not be changed. A damaged one has the default value, and may be replaced.
pub fn read_known<K: Kind>(resource: &Resource) -> (K, Option<Error>) {
    match read_whole(resource) {
        Ok(value) => (value, None),
        Err(Error::Unreadable(_)) => (K::default(), None),
        Err(error @ Error::TooNew(_)) => (read(resource).unwrap_or_default(), Some(error)),
    }
}

/// Returns the value of a resource that is to be changed and written back.
///
/// # Errors
/// Also [`Error::TooNew`] if it has unknown fields, which writing would erase.
pub fn read_whole<K: Kind>(resource: &Resource) -> Result<K, Error> {
    let value = read::<K>(resource)?;
    let stored = resource.payload.as_ref().map_or(0, |it| it.value.len());
    match value.encoded_len() == stored {
        true => Ok(value),
        false => Err(Error::TooNew(resource.annotations().name.clone())),
    }
}
