//! Keeps the chain of who has added whom when users change.

use skep_model::{
    resource::{self, Record},
    user::lineage,
};
use skep_proto::{skep::User, v1::Resource};
use skep_store::{By, Tx};

use super::ApiError;

/// Restores `added_by`, which older clients and managers overwrite with the author of each change.
pub(super) fn keep_issuer(stored: &Resource, changed: &mut Resource) {
    let name = stored
        .annotations()
        .name
        .strip_prefix(&resource::name::<User>(""));
    if let (Some(name), Ok(old), Ok(mut new)) = (name, resource::read(stored), resource::read::<User>(changed))
        // A rewrite would lose the fields of a later version.
        && changed.payload == Some(resource::payload(&new))
    {
        new.added_by = lineage::added_by(name, &old, &new, &new.added_by);
        changed.payload = Some(resource::payload(&new));
    }
}

/// Before a user is removed, attributes the users that it has added to the one that has added it.
pub(super) fn reattribute(tx: &mut Tx, resource_id: &str) -> Result<(), ApiError> {
    let Some(removed) = tx.get::<Resource>(resource_id).map(Record::<User>::of) else {
        return Ok(());
    };
    let prefix = resource::name::<User>("");
    let name = removed.resource().annotations().name.strip_prefix(&prefix);
    let Some(name) = name.filter(|_| !removed.added_by.is_empty()) else {
        return Ok(());
    };
    let users = tx
        .find::<Resource>(By::name_prefix(&prefix))
        .map(Record::<User>::of);
    for added in Vec::from_iter(users.filter(|user| user.added_by == name)) {
        let user = User {
            added_by: removed.added_by.clone(),
            ..User::clone(&added)
        };
        // A record of a later version must not prevent the removal of a key.
        if let Ok(changed) = added.with(&user) {
            tx.update(changed)?;
        }
    }
    Ok(())
}
