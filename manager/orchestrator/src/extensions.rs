//! Docker's managers accept a resource only if an extension has registered its kind.

use skep_model::resource::Kind;
use skep_proto::{id, v1::Extension};
use skep_store::{By, Snapshot};

use crate::reconciler::Plan;

/// Returns the extension of a kind.
pub(crate) fn new<K: Kind>() -> Extension {
    let mut extension = Extension {
        id: id::random(),
        ..Extension::default()
    };
    K::NAME.clone_into(&mut extension.annotations_mut().name);
    extension
}

pub(crate) fn exists<K: Kind>(snapshot: &Snapshot) -> bool {
    let mut found = snapshot.find::<Extension>(By::name(K::NAME));
    found.next().is_some()
}

/// Adds the extension of a kind to a plan, unless it exists. Returns whether it was missing.
pub fn register<K: Kind>(snapshot: &Snapshot, plan: &mut Plan) -> bool {
    let is_missing = !exists::<K>(snapshot);
    if is_missing {
        plan.create(new::<K>());
    }
    is_missing
}
