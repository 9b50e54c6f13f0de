//! Serialised changes in the form of SwarmKit's `InternalRaftRequest`, the payload of log entries.

use std::sync::Arc;

use bytes::Bytes;
use prost::{
    DecodeError, Message as _,
    encoding::{self, WireType},
};
use skep_proto::{
    unknown_field,
    v1::{InternalRaftRequest, StoreAction, StoreActionKind},
};

use crate::{
    AnyObject, Change, Error, Object, fields, object::any::with_object, object::table::Tables,
};

/// Field numbers of `InternalRaftRequest` and `StoreAction`.
const REQUEST_ID: u32 = 1;
const REQUEST_ACTION: u32 = 2;
const ACTION_KIND: u32 = 1;

/// Serialises `InternalRaftRequest{id, action[]}` without cloning the objects.
pub(crate) fn encode(id: u64, changes: &[Change]) -> Bytes {
    let lengths: Vec<_> = changes.iter().map(action_len).collect();
    let total = encoding::uint64::encoded_len(REQUEST_ID, &id)
        + lengths
            .iter()
            .map(|&len| {
                encoding::key_len(REQUEST_ACTION) + encoding::encoded_len_varint(len as u64) + len
            })
            .sum::<usize>();
    // `BytesMut` would call `memcpy` for each single byte.
    let mut buf = Vec::with_capacity(total);
    encoding::uint64::encode(REQUEST_ID, &id, &mut buf);
    for (change, len) in changes.iter().zip(lengths) {
        encoding::encode_key(REQUEST_ACTION, WireType::LengthDelimited, &mut buf);
        encoding::encode_varint(len as u64, &mut buf);
        encoding::int32::encode(ACTION_KIND, &(action_kind(change) as i32), &mut buf);
        with_object!(change.object(), object => encode_target(object, &mut buf));
    }
    buf.into()
}

fn encode_target<T: Object>(object: &Arc<T>, buf: &mut Vec<u8>) {
    encoding::message::encode(T::ACTION_TAG, &**object, buf);
}

fn target_len<T: Object>(object: &Arc<T>) -> usize {
    encoding::message::encoded_len(T::ACTION_TAG, &**object)
}

fn action_len(change: &Change) -> usize {
    encoding::int32::encoded_len(ACTION_KIND, &(action_kind(change) as i32))
        + with_object!(change.object(), object => target_len(object))
}

fn action_kind(change: &Change) -> StoreActionKind {
    match change {
        Change::Create(_) => StoreActionKind::StoreActionCreate,
        Change::Update { .. } => StoreActionKind::StoreActionUpdate,
        Change::Remove(_) => StoreActionKind::StoreActionRemove,
    }
}

/// Reads the request ID of an entry without decoding the actions. Returns 0 if there is none.
pub(crate) fn request_id(mut data: &[u8]) -> u64 {
    match encoding::decode_key(&mut data) {
        Ok((REQUEST_ID, WireType::Varint)) => encoding::decode_varint(&mut data).unwrap_or(0),
        _ => 0,
    }
}

/// One change of one object as the log contains it: without the previous state.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// The object was created.
    Create(AnyObject),
    /// The object was replaced by this newer version.
    Update(AnyObject),
    /// The object was removed. This is its last state.
    Remove(AnyObject),
}

impl Action {
    /// Applies the action of a committed entry to `tables` and returns the change.
    ///
    /// The object keeps the version and times that the leader gave it. Removing an object that does
    /// not exist changes nothing: the leader has checked the entry, and a restored snapshot may contain
    /// it already.
    pub(crate) fn replay(self, tables: &mut Tables) -> Option<Change> {
        match self {
            Self::Create(object) | Self::Update(object) => {
                Some(with_object!(object, object => put(tables, object)))
            }
            Self::Remove(object) => with_object!(object, object => take(tables, &object)),
        }
    }
}

/// Decodes the actions of the committed entry at `index`.
fn actions(index: u64, data: &[u8]) -> Result<Vec<Action>, Error> {
    let corrupt = |reason: String| Error::Corrupt { index, reason };
    let newer = |what| Error::Newer {
        place: format!("entry {index} of the log"),
        what,
    };
    let (mut actions, mut known) = (Vec::new(), true);
    let mut request = InternalRaftRequest::default();
    let read = fields::each(data, |field| match field.tag {
        REQUEST_ACTION => action(field.message()?, &mut known).map(|it| actions.push(it)),
        tag => {
            known &= tag == REQUEST_ID;
            field.merge_into(&mut request)
        }
    });
    read.map_err(|err| corrupt(err.to_string()))?;
    if !known && let Some(field) = unknown_field("InternalRaftRequest", data) {
        return Err(newer(field));
    }
    let actions = actions.into_iter().map(|(kind, object)| {
        let object = object.ok_or_else(|| corrupt("action without a target".to_owned()))?;
        match StoreActionKind::try_from(kind) {
            Ok(StoreActionKind::StoreActionCreate) => Ok(Action::Create(object)),
            Ok(StoreActionKind::StoreActionUpdate) => Ok(Action::Update(object)),
            Ok(StoreActionKind::StoreActionRemove) => Ok(Action::Remove(object)),
            _ => Err(newer(format!("an action of kind {kind}"))),
        }
    });
    actions.collect()
}

/// Decodes the kind and the target of a `StoreAction`. Sets `known` to false if it may have unknown fields.
fn action(data: &[u8], known: &mut bool) -> Result<(i32, Option<AnyObject>), DecodeError> {
    let (mut action, mut target) = (StoreAction::default(), None);
    fields::each(data, |field| {
        let Some(read) = AnyObject::reader(field.tag) else {
            *known &= field.tag == ACTION_KIND;
            return field.merge_into(&mut action);
        };
        let encoded = field.message()?;
        let object = target.insert(read(encoded)?);
        // An object without unknown fields encodes to the same length again.
        *known &= with_object!(object, it => it.encoded_len()) == encoded.len();
        Ok(())
    })?;
    Ok((action.action, target))
}

impl Entry {
    /// Decodes the actions of this entry without applying them.
    ///
    /// # Errors
    /// [`Error::Corrupt`] if it cannot be decoded, [`Error::Newer`] if it has parts that this
    /// version of the program does not know.
    pub fn actions(&self) -> Result<Vec<Action>, Error> {
        actions(self.index, &self.data)
    }
}

fn put<T: Object>(tables: &mut Tables, object: Arc<T>) -> Change {
    match T::table_mut(tables).put(object.clone()) {
        Some(old) => Change::Update {
            old: old.wrap(),
            new: object.wrap(),
        },
        None => Change::Create(object.wrap()),
    }
}

fn take<T: Object>(tables: &mut Tables, object: &Arc<T>) -> Option<Change> {
    T::table_mut(tables)
        .remove(object.id())
        .map(|old| Change::Remove(old.wrap()))
}

/// A committed entry of the log.
#[derive(Clone, Debug)]
pub struct Entry {
    /// Its index in the log.
    pub index: u64,
    /// Serialised `InternalRaftRequest`. Empty for entries that do not change the store.
    pub data: Bytes,
}
