//! Chooses between the earlier and a new content for anonymous volumes. A renewed one has a number in its name, so the
//! earlier one stays for a rollback.

use skep_compose::Stack;
use skep_model::{
    service::container,
    volume::{self, anonymous},
};
use skep_proto::v1::ServiceSpec;

use super::{
    images,
    wanted::{Extras, Wishes, container_mut, ruled, ruled_mut},
};
use crate::State;

const RENEWED: &str = "renewed-";

/// Returns the highest number that a volume has had. `start` is its name without the number and the slot.
fn last_renewal<'a>(names: impl Iterator<Item = &'a str>, start: &str) -> Option<u64> {
    let numbers = names.filter_map(|name| {
        name.strip_prefix(start)?
            .strip_prefix(RENEWED)?
            .split_once('.')?
            .0
            .parse()
            .ok()
    });
    numbers.max()
}

/// Warns of each anonymous volume of the file that hides the files of a new image. Those of the image itself hold data.
pub(super) fn warn(state: &State, stack: &Stack, wishes: &Wishes, extras: &mut Extras) {
    for spec in ruled(stack)
        .filter(|spec| wishes.includes(&spec.annotations().name) && !wishes.renew_volumes)
    {
        let name = &spec.annotations().name;
        let old = state
            .service(name)
            .and_then(|service| container(service.spec().task()));
        if old.is_some_and(|old| old.image == images::reference(state, spec, wishes)) {
            continue;
        }
        for mount in volume::named(spec.task()).filter(|mount| anonymous::is_kept(mount)) {
            let start = mount.source.trim_end_matches(anonymous::SLOT);
            if state
                .volumes
                .iter()
                .any(|copy| copy.name.starts_with(start))
            {
                extras.warnings.push(format!(
                    "{name} keeps its earlier files in {}, and does not get those of the image; if they are no data, add --renew-anon-volumes",
                    mount.target
                ));
            }
        }
    }
}

pub(super) fn complete(state: &State, stack: &mut Stack, wishes: &Wishes) {
    for spec in ruled_mut(&mut stack.spec.services) {
        let name = &spec.annotations().name;
        let (stored, renews) = (
            state.service(name).map(|service| service.spec()),
            wishes.renew_volumes && wishes.includes(name),
        );
        let mounts = container_mut(spec)
            .into_iter()
            .flat_map(|container| &mut container.mounts);
        for mount in mounts.filter(|mount| anonymous::is_kept(mount)) {
            mount.source = name_for(state, stored, &mount.source, renews);
        }
    }
}

fn name_for(state: &State, stored: Option<&ServiceSpec>, first: &str, renews: bool) -> String {
    let start = first.trim_end_matches(anonymous::SLOT);
    let mounted = Vec::from_iter(
        stored
            .into_iter()
            .flat_map(|spec| volume::named(spec.task()))
            .map(|mount| &*mount.source),
    );
    let recorded = state.volumes.iter().map(|copy| &*copy.name);
    let last = last_renewal(recorded.chain(mounted.iter().copied()), start);
    let number = match renews {
        true => Some(last.map_or(1, |number| number.saturating_add(1))),
        // A rollback may have returned to an earlier one.
        false if mounted.contains(&first) => None,
        false => last_renewal(mounted.into_iter(), start).or(last),
    };
    number.map_or(first.to_owned(), |number| {
        format!("{start}{RENEWED}{number}.{}", anonymous::SLOT)
    })
}
