//! Asks the manager whether the caller may apply a plan, so that a refusal comes before the first change.

use skep_client::Client;
use skep_compose::PayloadKind;
use skep_model::{cluster_image, image::without_digest, service::container};
use skep_proto::skep::{CheckDeployRequest, CheckDeployResponse, rights_client::RightsClient};
use tonic::Code;

use crate::{Action, Error, Plan, Step, retry::outlast};

/// Checks the changes of a plan. `rebuilt` has the names of images that are about to be pushed, and change their services.
///
/// # Errors
/// Names the missing right.
pub async fn check(
    client: &Client,
    stack: &str,
    plan: &Plan,
    rebuilt: &[String],
) -> Result<CheckDeployResponse, Error> {
    let mut request = CheckDeployRequest {
        networks: plan.networks.clone(),
        removed_services: plan
            .removed
            .iter()
            .map(|service| service.spec().annotations().name.clone())
            .collect(),
        ..of_steps(stack, &plan.steps)
    };
    let is_rebuilt = |step: &&Step| {
        let name = container(step.spec.task())
            .and_then(|container| cluster_image::name(without_digest(&container.image)));
        step.action == Action::Keep && name.is_some_and(|name| rebuilt.contains(&name))
    };
    request.services.extend(
        plan.steps
            .iter()
            .filter(is_rebuilt)
            .map(|step| step.spec.clone()),
    );
    for mut payload in plan.payloads.iter().cloned() {
        payload.spec.data.clear();
        match payload.kind {
            PayloadKind::Secret => request.secrets.push(payload.spec),
            PayloadKind::Config => request.configs.push(payload.config()),
        }
    }
    ask(client, request).await
}

pub(crate) fn of_steps(stack: &str, steps: &[Step]) -> CheckDeployRequest {
    let changed = steps.iter().filter(|step| step.action != Action::Keep);
    CheckDeployRequest {
        stack: stack.to_owned(),
        services: changed.map(|step| step.spec.clone()).collect(),
        ..Default::default()
    }
}

pub(crate) async fn ask(
    client: &Client,
    request: CheckDeployRequest,
) -> Result<CheckDeployResponse, Error> {
    outlast(|_| ask_once(client, request.clone())).await
}

async fn ask_once(
    client: &Client,
    request: CheckDeployRequest,
) -> Result<CheckDeployResponse, Error> {
    match RightsClient::new(client.channel())
        .check_deploy(request)
        .await
    {
        Ok(answer) => Ok(answer.into_inner()),
        Err(status) if status.code() == Code::PermissionDenied => {
            Err(Error::mistakes(vec![status.message()]))
        }
        // An older manager has no users. Each change is checked anyway, so a plan that is too large can go on too.
        Err(status) if matches!(status.code(), Code::Unimplemented | Code::ResourceExhausted) => {
            Ok(Default::default())
        }
        Err(status) => Err(status.into()),
    }
}
