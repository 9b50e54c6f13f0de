//! The service `Variables`.

use std::sync::Arc;

use prost::Message as _;
use skep_model::{
    features::VARIABLES,
    labels::STACK,
    node,
    rights::is_stack,
    variables::{self, secret_name},
};
use skep_proto::{
    id,
    v1::{Node, NodeRole, Secret, Service},
};
use skep_proto_internal::variables::{
    ChangeVariablesRequest, ChangeVariablesResponse, ListVariablesRequest, VariableList,
    variables_server::Variables,
};
use skep_store::{By, Snapshot, Tx};
use tonic::{Request, Response, Status};

use super::{ApiError, Control};

/// Returns the secret with the variables of a stack. It stays after the removal of the last variable, because older
/// specs can still have the values.
pub(crate) fn secret_of<'a>(snapshot: &'a Snapshot, stack: &str) -> Option<&'a Arc<Secret>> {
    let name = secret_name(stack);
    exactly(&name, snapshot.find(By::name(&name)))
}

fn secret_in(tx: &Tx, stack: &str) -> Option<Secret> {
    let name = secret_name(stack);
    exactly(&name, tx.find(By::name(&name))).map(|secret| Secret::clone(secret))
}

/// The index of names ignores case.
fn exactly<'a>(
    name: &str,
    mut found: impl Iterator<Item = &'a Arc<Secret>>,
) -> Option<&'a Arc<Secret>> {
    found.find(|secret| secret.spec().annotations().name == name)
}

fn decode(secret: &Secret) -> Result<VariableList, ApiError> {
    VariableList::decode(&*secret.spec().data)
        .map_err(|_| ApiError::FailedPrecondition("the stored variables are damaged".to_owned()))
}

#[tonic::async_trait]
impl Variables for Control {
    async fn list_variables(
        &self,
        request: Request<ListVariablesRequest>,
    ) -> Result<Response<VariableList>, Status> {
        let request = request.into_inner();
        let secret = secret_of(&self.store.snapshot(), &request.stack).cloned();
        let mut list = decode(&secret.unwrap_or_default())?;
        if !request.with_values {
            list.variables
                .iter_mut()
                .for_each(|variable| variable.value.clear());
        }
        Ok(Response::new(list))
    }

    async fn change_variables(
        &self,
        request: Request<ChangeVariablesRequest>,
    ) -> Result<Response<ChangeVariablesResponse>, Status> {
        let request = request.into_inner();
        if !is_stack(&request.stack) {
            return Err(Status::invalid_argument(format!(
                "{:.100?} cannot be the name of a stack",
                request.stack
            )));
        }
        let change = |tx: &mut Tx| match request.purge {
            true => purge_in(tx, &request.stack),
            false => change_in(tx, &request),
        };
        self.store.update(change).await?;
        Ok(Response::new(ChangeVariablesResponse {}))
    }
}

fn change_in(tx: &mut Tx, request: &ChangeVariablesRequest) -> Result<(), ApiError> {
    let is_old = |node: &Node| {
        node.role() == NodeRole::Manager && node.description.is_some() && !VARIABLES.is_on(node)
    };
    if let Some(old) = tx.find::<Node>(By::All).find(|node| is_old(node)) {
        return Err(ApiError::FailedPrecondition(format!(
            "the manager {} is a Docker engine or has an older swarmd, and would ignore stored variables; upgrade it first",
            node::name(old)
        )));
    }
    let mut secret = secret_in(tx, &request.stack).unwrap_or_default();
    let changed = variables::change(decode(&secret)?, request, tx.now());
    let changed = changed.map_err(|error| ApiError::FailedPrecondition(error.to_string()))?;
    secret.spec_mut().data = changed.encode_to_vec().into();
    if secret.id.is_empty() {
        (secret.id, secret.internal) = (id::random(), true);
        secret.spec_mut().annotations_mut().name = secret_name(&request.stack);
        tx.create(secret)?;
    } else {
        tx.update(secret)?;
    }
    Ok(())
}

fn purge_in(tx: &mut Tx, stack: &str) -> Result<(), ApiError> {
    let is_own = |service: &Service| {
        service
            .spec()
            .annotations()
            .labels
            .get(STACK)
            .is_some_and(|owner| owner == stack)
    };
    if tx.find::<Service>(By::All).any(|service| is_own(service)) {
        return Err(ApiError::FailedPrecondition(format!(
            "the stack {stack} still has services; remove it with `swarmctl stack rm --volumes {stack}`"
        )));
    }
    if let Some(secret) = secret_in(tx, stack) {
        tx.remove::<Secret>(&secret.id)?;
    }
    Ok(())
}
