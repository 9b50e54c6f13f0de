//! The revisions of a stack.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::SystemTime,
};

use skep_client::{
    Client,
    resources::{self, Handle},
};
use skep_model::{
    labels::Labels,
    rotation,
    routes::settings::{password_secrets, rename_passwords},
    service::container,
    stack::BY_HAND,
};
use skep_proto::{
    skep::{StackRevision, stack_revision::Outcome},
    v1::ServiceSpec,
};
use tokio::sync::Mutex;

use crate::{
    Error, Plan, compare,
    plan::runs_in_deploy,
    retry::outlast,
    rules::container_mut,
    state::{self, State},
    versions::references,
};

/// The number of revisions that a stack keeps.
const KEPT: usize = 10;
/// The remark of the empty revision that a hand-back leaves.
pub(crate) const HAND_BACK: &str = "handed back to Docker Compose";
/// The label of a revision with the names of the variables that it has changed.
const CHANGED_VARIABLES: &str = "skep.changed-variables";
/// The number of names in that label.
const MAX_VARIABLES: usize = 100;
/// The label of a revision that was made with stored variables.
const STORED_VARIABLES: &str = "skep.stored-variables";

/// Returns the record of a deploy. One that repeats the last deploy takes its place.
pub(crate) fn next(state: &State, plan: &Plan, user: &str) -> StackRevision {
    let last = state.history.last();
    let repeated = last.filter(|it| {
        *it.spec() == plan.record && (it.outcome() != Outcome::Done || plan.changes_nothing())
    });
    StackRevision {
        number: repeated.map_or_else(
            || last.map_or(0, |it| it.number).saturating_add(1),
            |it| it.number,
        ),
        time: Some(SystemTime::now().into()),
        user: user.to_owned(),
        outcome: Outcome::Unfinished.into(),
        rollback_to: plan.rollback_to.unwrap_or(0),
        spec: Some(plan.record.clone()),
        commit: plan.commit.clone(),
        error: String::new(),
    }
}

/// Returns a revision for the secrets and configs that services have got since the last deploy, as by `secret rotate`.
pub(crate) fn by_hand(state: &State) -> Option<StackRevision> {
    let last = state.history.last().filter(|last| has_succeeded(last))?;
    let mut revision = StackRevision {
        number: last.number.saturating_add(1),
        time: Some(SystemTime::now().into()),
        user: BY_HAND.to_owned(),
        outcome: Outcome::Done.into(),
        spec: last.spec.clone(),
        ..Default::default()
    };
    for spec in revision
        .spec
        .iter_mut()
        .flat_map(|stack| &mut stack.services)
        .flat_map(|service| &mut service.spec)
    {
        let stored = state
            .service(&spec.annotations().name)
            .map(|service| compare::by_name(state, service.spec()));
        let Some(stored) = stored.filter(|stored| {
            BTreeSet::from_iter(references(stored)) != BTreeSet::from_iter(references(spec))
        }) else {
            continue;
        };
        if let (Some(old), Some(new)) = (container_mut(spec), container(stored.task())) {
            (old.secrets, old.configs) = (new.secrets.clone(), new.configs.clone());
        }
        rename_passwords(spec, |old| {
            let mut names = password_secrets(&stored);
            names
                .find(|new| rotation::split(new).0 == rotation::split(old).0)
                .map(str::to_owned)
        });
    }
    (revision.spec != last.spec).then_some(revision)
}

/// Returns the revision to which a rollback returns.
pub fn earlier(state: &State, number: Option<u64>) -> Result<&StackRevision, Error> {
    let (stack, last) = (&state.stack, state.history.last());
    if last.is_none() && state.own_services().next().is_none() {
        return Err(state::unknown(stack));
    }
    // A rollback stands for the revision to which it has returned, so the next one goes further back.
    let mut present = last.map_or(0, |it| it.number);
    for revision in state.history.iter().rev() {
        if revision.number == present && revision.rollback_to != 0 {
            present = revision.rollback_to;
        }
    }
    let is_wanted = |it: &&StackRevision| match (number, last) {
        (Some(number), _) => it.number == number,
        // A repeated rollback continues one that has failed or was interrupted.
        (_, Some(last)) if last.rollback_to != 0 && !has_succeeded(last) => {
            it.number == last.rollback_to
        }
        (_, Some(last)) if !has_succeeded(last) => has_succeeded(it),
        _ => {
            it.number < present
                && has_succeeded(it)
                && last.is_some_and(|last| last.spec != it.spec)
        }
    };
    let deployed = state
        .history
        .iter()
        .filter(|revision| !is_hand_back(revision));
    deployed.rev().find(is_wanted).ok_or_else(|| {
        let wanted = number.map_or("earlier revision that has succeeded".to_owned(), |it| {
            format!("revision {it}")
        });
        Error::Refused(format!(
            "{stack} has no {wanted}; `swarmctl stack history {stack}` lists the revisions of \
            `swarmctl deploy`"
        ))
    })
}

/// Tells what a rollback leaves as it is.
pub fn rollback_warning(state: &State) -> String {
    let specs = state.own_services().map(|service| service.spec());
    let jobs = specs.filter(|spec| runs_in_deploy(spec));
    let jobs = match Vec::from_iter(jobs.map(|spec| &*spec.annotations().name))
        .join(", ")
        .as_str()
    {
        "" => String::new(),
        names => format!(", and these jobs do not run: {names}"),
    };
    format!("a rollback does not undo migrations: the data in volumes stays as it is{jobs}")
}

/// A service that differs between two revisions.
#[derive(Debug)]
pub struct Change<'a> {
    /// Its name.
    pub service: &'a str,
    /// Its spec before. `None` if it is new.
    pub old: Option<&'a ServiceSpec>,
    /// Its spec afterwards. `None` if the revision lacks it.
    pub new: Option<&'a ServiceSpec>,
}

impl Change<'_> {
    /// Returns the names of the changed settings, without their values. A service that is new or gone has none.
    pub fn settings(&self) -> Vec<&'static str> {
        let both = self.new.zip(self.old);
        both.map_or_else(Vec::new, |(new, old)| compare::settings(new, old))
    }
}

/// Returns the changes of a revision, ordered by name. Returns `None` if `before` is not the revision just before it.
pub fn changes<'a>(
    revision: &'a StackRevision,
    before: Option<&'a StackRevision>,
) -> Option<Vec<Change<'a>>> {
    let previous = before.map_or(0, |before| before.number);
    (previous.checked_add(1)? == revision.number).then_some(())?;
    let (new, old) = (specs(revision), before.map(specs).unwrap_or_default());
    let names = BTreeSet::from_iter(new.keys().chain(old.keys()).copied());
    let all = names.into_iter().map(|service| Change {
        service,
        old: old.get(service).copied(),
        new: new.get(service).copied(),
    });
    Some(all.filter(|change| change.old != change.new).collect())
}

fn specs(revision: &StackRevision) -> BTreeMap<&str, &ServiceSpec> {
    let specs = revision
        .spec()
        .services
        .iter()
        .map(|service| service.spec());
    specs
        .map(|spec| (&*spec.annotations().name, spec))
        .collect()
}

pub(crate) fn has_succeeded(revision: &StackRevision) -> bool {
    matches!(revision.outcome(), Outcome::Done | Outcome::Detached)
}

/// Takes the revisions that are too old out of `history`. The last one that is known to work always stays,
/// and so does the one that a failed rollback has not reached yet.
pub(crate) fn take_old(history: &mut Vec<StackRevision>) -> Vec<StackRevision> {
    let good = history
        .iter()
        .rfind(|it| it.outcome() == Outcome::Done)
        .map(|it| it.number);
    let failed = history.last().filter(|last| !has_succeeded(last));
    let needed = [good, failed.map(|revision| revision.rollback_to)];
    let old = ..history.len().saturating_sub(KEPT);
    history
        .extract_if(old, |revision| !needed.contains(&Some(revision.number)))
        .collect()
}

/// Returns the labels of the revision for a plan. They hold what the released message has no field for.
pub(crate) fn labels(plan: &Plan) -> Labels {
    let names = Vec::from_iter(
        plan.variables
            .keys()
            .take(MAX_VARIABLES)
            .map(String::as_str),
    );
    let changed = (!names.is_empty()).then(|| (CHANGED_VARIABLES.to_owned(), names.join(", ")));
    let stored = plan
        .uses_stored_variables
        .then(|| (STORED_VARIABLES.to_owned(), String::new()));
    changed.into_iter().chain(stored).collect()
}

async fn stored_labels(client: &Client, stack: &str) -> Result<BTreeMap<u64, Labels>, Error> {
    let found = resources::labels_of_stack::<StackRevision>(client, stack)
        .await?
        .into_iter();
    Ok(found
        .filter_map(|(name, labels)| Some((name.rsplit_once('/')?.1.parse().ok()?, labels)))
        .collect())
}

/// Returns the names of the variables that each revision has changed, separated by commas.
pub async fn changed_variables(
    client: &Client,
    stack: &str,
) -> Result<BTreeMap<u64, String>, Error> {
    let all = stored_labels(client, stack).await?.into_iter();
    Ok(all
        .filter_map(|(number, mut labels)| Some((number, labels.remove(CHANGED_VARIABLES)?)))
        .collect())
}

/// Whether a revision was made with stored variables.
pub(crate) async fn has_stored_variables(client: &Client, stack: &str) -> Result<bool, Error> {
    Ok(stored_labels(client, stack)
        .await?
        .values()
        .any(|labels| labels.contains_key(STORED_VARIABLES)))
}

/// Writes one revision, at the start of its deploy and at the end.
pub(crate) struct Recorder(Mutex<Handle<StackRevision>>);

impl Recorder {
    pub fn new(client: &Client, state: &State, number: u64) -> Self {
        let name = format!("{}/{number}", state.stack);
        let handle = Handle::new(client, &name, Some(&state.stack));
        let is_next = state
            .history
            .last()
            .is_some_and(|last| last.number < number);
        Self(Mutex::new(match is_next {
            true => handle.expect_absent(),
            false => handle,
        }))
    }

    pub async fn write(&self, revision: &StackRevision, labels: &Labels) -> Result<(), Error> {
        let replace = |stored: &mut StackRevision| {
            revision.clone_into(stored);
            true
        };
        outlast(|_| async { self.0.lock().await.change(labels.clone(), replace).await }).await?;
        Ok(())
    }

    /// Writes the outcome of the deploy. This needs no lock, because it changes only the record that this deploy has written.
    pub async fn finish(&self, revision: &StackRevision) -> Result<(), Error> {
        let replace = |stored: &mut StackRevision| replace_own(stored, revision);
        outlast(|_| async { self.0.lock().await.change(Labels::new(), replace).await }).await?;
        Ok(())
    }
}

/// Replaces a stored revision, unless another command has repeated or removed it. Returns whether it has replaced it.
fn replace_own(stored: &mut StackRevision, revision: &StackRevision) -> bool {
    let is_own = stored.time == revision.time;
    if is_own {
        revision.clone_into(stored);
    }
    is_own
}

/// Whether a revision marks the return of the data to Docker Compose. No deploy has a remark without a service.
pub(crate) fn is_hand_back(revision: &StackRevision) -> bool {
    revision.spec().services.is_empty() && !revision.error.is_empty()
}

/// Replaces the history with that mark. The earlier revisions would start without their data.
pub(crate) async fn mark_hand_back(client: &Client, state: &State) -> Result<(), Error> {
    let last = state.history.last().map_or(0, |revision| revision.number);
    let mark = StackRevision {
        number: last.saturating_add(1),
        time: Some(SystemTime::now().into()),
        user: "hand-back".to_owned(),
        error: HAND_BACK.to_owned(),
        outcome: Outcome::Done.into(),
        ..Default::default()
    };
    Recorder::new(client, state, mark.number)
        .write(&mark, &Labels::new())
        .await?;
    for revision in &state.history {
        remove(client, &state.stack, revision).await?;
    }
    Ok(())
}

/// Removes a revision of a stack.
pub async fn remove(client: &Client, stack: &str, revision: &StackRevision) -> Result<(), Error> {
    let name = format!("{stack}/{}", revision.number);
    outlast(|_| resources::remove::<StackRevision>(client, &name)).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_failed_deploys_do_not_push_out_the_last_good_one() {
        let revision = |number| {
            let outcome = if number <= 2 {
                Outcome::Done
            } else {
                Outcome::Failed
            };
            StackRevision {
                number,
                outcome: outcome.into(),
                ..Default::default()
            }
        };
        let mut history: Vec<_> = (1..=14).map(revision).collect();
        let old: Vec<_> = take_old(&mut history).iter().map(|it| it.number).collect();
        assert_eq!(old, [1, 3, 4]);
        let state = State {
            history,
            ..Default::default()
        };
        assert_eq!(earlier(&state, None).unwrap().number, 2);
    }

    #[test]
    fn a_deploy_that_has_lost_its_lock_leaves_the_record_of_another_alone() {
        let revision = |seconds, outcome: Outcome| StackRevision {
            time: Some(skep_proto::Timestamp { seconds, nanos: 0 }),
            outcome: outcome.into(),
            ..Default::default()
        };
        let finished = revision(1, Outcome::Failed);
        let mut own = revision(1, Outcome::Unfinished);
        assert!(replace_own(&mut own, &finished) && own == finished);
        for other in [revision(2, Outcome::Done), StackRevision::default()] {
            let mut stored = other.clone();
            assert!(!replace_own(&mut stored, &finished) && stored == other);
        }
    }

    #[test]
    fn each_rollback_goes_further_back() {
        let revision = |number: u64, rollback_to: u64| {
            let mut revision = StackRevision {
                number,
                rollback_to,
                outcome: Outcome::Done.into(),
                ..Default::default()
            };
            let content = if rollback_to == 0 {
                number
            } else {
                rollback_to
            };
            revision.spec.get_or_insert_default().inactive = vec![content.to_string()];
            revision
        };
        let mut state = State {
            history: (1..=3).map(|it| revision(it, 0)).collect(),
            ..Default::default()
        };
        for (number, expected) in [(4, 2), (5, 1)] {
            assert_eq!(earlier(&state, None).unwrap().number, expected);
            state.history.push(revision(number, expected));
        }
        assert!(earlier(&state, None).is_err());
    }
}
