//! Reads the revisions of stacks for the table of routes.

use skep_model::{resource, rights::Rights, routes::History, team::middlewares::Foreign};
use skep_proto::{
    skep::{StackRevision, User},
    v1::Resource,
};
use skep_store::{By, Snapshot};

pub(crate) struct Revisions<'a>(pub &'a Snapshot);

impl Revisions<'_> {
    fn of(&self, stack: &str) -> Vec<StackRevision> {
        let prefix = resource::name::<StackRevision>(&format!("{stack}/"));
        let found = self.0.find::<Resource>(By::name_prefix(&prefix));
        found
            .filter_map(|found| resource::read(found).ok())
            .collect()
    }
}

impl History for Revisions<'_> {
    fn declared(&self, stack: &str) -> Vec<String> {
        let last = self
            .of(stack)
            .into_iter()
            .max_by_key(|revision| revision.number);
        let services = last.iter().flat_map(|revision| &revision.spec().services);
        services
            .map(|service| service.spec().annotations().name.clone())
            .collect()
    }

    fn is_forbidden(&self, foreign: &Foreign<'_>) -> bool {
        let stack = foreign.stack().filter(|_| foreign.is_private);
        let Some(author) = stack.and_then(|stack| foreign.author(self.of(stack).into_iter()))
        else {
            return false;
        };
        let name = resource::name::<User>(&author);
        let mut users = self.0.find::<Resource>(By::name(&name));
        match users.find_map(|found| resource::read(found).ok()) {
            Some(user) => !foreign.is_readable_by(&Rights::of_user(&author, user)),
            // The removal of a key must not open the route. An author without a key has the form USER@HOST.
            None => skep_model::user::check_name(&author).is_ok(),
        }
    }
}
