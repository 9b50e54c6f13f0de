//! Checks that a plan continues a project as it is: with its images, variables, files and addresses.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use skep_client::Client;
use skep_compose::{Source, Stack};
use skep_model::{
    cluster_image,
    compose::service_name,
    image::{Reference, without_digest},
    service::{container, is_global},
    stack::IMAGE,
    upload::Upload,
};
use skep_proto::{
    skep::UploadManifest,
    v1::{ServiceSpec, config_reference, port_config::PublishMode, secret_reference},
};
use skep_proto_internal::adoption::{
    AdoptionResult, ComparePath, ComposeContainer, DataTransfer, adoption_step::Step as RemoteStep,
};

use super::{Adoption, calls::Remote, changes};
use crate::{
    Error, Plan, State, Step,
    consent::{Harm, Loss},
    preflight::possible_nodes,
    rules::{
        Wishes,
        adopted::{Pair, pairs},
        container_mut,
    },
};

/// The part of a plan that concerns the adopted project.
#[derive(Debug, Default)]
pub struct Takeover {
    /// The directories and files that become volumes.
    pub transfers: Vec<DataTransfer>,
    /// Whether all services run the images that their containers have.
    pub keeps_images: bool,
}

/// The difference between the user's files and those on the server.
#[derive(Debug)]
pub(crate) enum Comparison {
    /// An uploaded file or directory.
    Upload(Source, Box<AdoptionResult>),
    /// The file with this path on the server has other content than the config or secret in its place.
    Payload(String),
}

impl Comparison {
    /// Returns the harm that the user can accept, if there is any.
    ///
    /// # Errors
    /// Fails if a volume would not match the upload that it is recorded with.
    fn judge(&self) -> Result<Option<Loss>, String> {
        let change = |paths: &str| {
            Harm::Change.loss(format!(
                "the service would get your version of {paths}, which differs from the server's"
            ))
        };
        let (source, result) = match self {
            Self::Payload(path) => return Ok(Some(change(path))),
            Self::Upload(source, result) => (source, result),
        };
        let name = &source.name;
        let list = |paths: &[String]| match source.is_file || paths.iter().all(String::is_empty) {
            true => name.clone(),
            false => Vec::from_iter(paths.iter().map(|path| format!("{name}/{path}"))).join(", "),
        };
        match (&source.volume, &result.differing[..], &result.extra[..]) {
            (Some(_), [], _) | (None, [], []) => Ok(None),
            (Some(_), differing, _) => Err(format!(
                "the server's {name} becomes a volume, and does not have your version of {}; use the same commit on both \
                 machines. If your {name} only has data for development, move it out of the project",
                list(differing)
            )),
            (None, differing, []) => Ok(Some(change(&list(differing)))),
            (None, _, extra) => Ok(Some(Harm::Change.loss(format!(
                "only the server has {}, so the service would lose that; copy it to your project",
                list(extra)
            )))),
        }
    }
}

/// Returns the content of the new secret or config that a service gets in the place of a mount.
fn payload_at<'a>(stack: &'a Stack, pair: &Pair<'_>) -> Option<&'a [u8]> {
    let (container, target) = (container(pair.spec.task())?, Path::new(&pair.old.target));
    let secret = container.secrets.iter().find(|secret| {
        matches!(&secret.target, Some(secret_reference::Target::File(file)) if Path::new("/run/secrets").join(&file.name) == target)
    });
    let config = container.configs.iter().find(|config| {
        matches!(&config.target, Some(config_reference::Target::File(file)) if Path::new("/").join(&file.name) == target)
    });
    let name = secret
        .map(|secret| &secret.secret_name)
        .or(config.map(|config| &config.config_name))?;
    let mut specs = stack.payloads.iter().map(|payload| &payload.spec);
    let found = specs.find(|spec| spec.annotations().name == *name)?;
    // An empty file has become a template.
    Some(if found.templating.is_some() {
        &[]
    } else {
        &found.data
    })
}

fn image(spec: &ServiceSpec) -> &str {
    container(spec.task()).map_or("", |container| &container.image)
}

fn is_same_name(one: &str, other: &str) -> bool {
    let [one, other] = [one, other].map(|text| Reference::parse(text).map(|name| name.to_string()));
    one.is_some() && one == other
}

/// Whether each spec has the image of one of these containers. An image that cannot be identified counts as another.
pub(super) fn keeps_images<'a>(
    state: &State,
    mut specs: impl Iterator<Item = &'a ServiceSpec>,
    containers: &[ComposeContainer],
) -> bool {
    specs.all(|spec| {
        let digest = Reference::parse(image(spec)).and_then(|reference| reference.digest);
        let stored = state
            .images
            .iter()
            .filter(|image| Some(cluster_image::id(image)) == digest);
        let parts = Vec::from_iter(stored.flat_map(cluster_image::parts));
        let ids = Vec::from_iter(
            digest
                .into_iter()
                .chain(parts.iter().map(cluster_image::id)),
        );
        containers.iter().any(|container| {
            ids.contains(&&*container.digest) || ids.contains(&&*container.image_id)
        })
    })
}

impl Adoption {
    /// Keeps the images that the containers run. Their tags may have moved to a version that migrates the data.
    pub(crate) fn pin_images(&self, stack: &mut Stack) {
        let built = Vec::from_iter(stack.builds.iter().map(|build| build.image.clone()));
        for spec in stack.specs_mut().filter_map(container_mut) {
            let mut known = self
                .project
                .containers
                .iter()
                .filter(|container| !container.digest.is_empty());
            if spec.image == without_digest(&spec.image)
                && !built.contains(&spec.image)
                && let Some(container) =
                    known.find(|container| is_same_name(&container.image, &spec.image))
            {
                spec.image = format!("{}@{}", spec.image, container.digest);
            }
        }
    }

    /// Has the node compare the files that the stack would upload with its own.
    pub(crate) async fn compare(
        &self,
        client: &Client,
        name: &str,
        stack: &Stack,
        wishes: &Wishes,
    ) -> Result<Vec<Comparison>, Error> {
        let moved = self
            .project
            .journal
            .iter()
            .flat_map(|journal| &journal.transfers);
        let moved = BTreeSet::from_iter(moved.map(|transfer| &transfer.volume));
        let remote = Remote {
            client,
            project: name,
            node_id: &self.project.node_id,
        };
        let (mut paths, mut comparisons) = (BTreeMap::new(), Vec::new());
        for pair in pairs(name, stack, &self.project) {
            let position = pair
                .new
                .and_then(Upload::of)
                .and_then(|upload| upload.id.parse::<usize>().ok());
            let root = position.and_then(|position| pair.root(stack.sources.get(position)));
            paths.extend(position.zip(root));
            if let Some(own) = payload_at(stack, &pair) {
                let content = remote
                    .run(RemoteStep::ReadFile(pair.old.source.clone()))
                    .await?
                    .content;
                let differs = content.is_some_and(|content| content != own);
                comparisons.extend(differs.then(|| Comparison::Payload(pair.old.source.clone())));
            }
        }
        for (position, (source, scanned)) in stack.sources.iter().zip(&wishes.sources).enumerate() {
            let is_uploaded = |volume: &String| {
                scanned.has_content && !scanned.has_database && !moved.contains(volume)
            };
            if let Some(path) = paths
                .get(&position)
                .filter(|_| source.volume.as_ref().is_none_or(is_uploaded))
            {
                let manifest = Some(UploadManifest {
                    files: scanned.files.clone(),
                    ..Default::default()
                });
                let step = RemoteStep::Compare(ComparePath {
                    path: path.display().to_string(),
                    manifest,
                });
                comparisons.push(Comparison::Upload(
                    source.clone(),
                    Box::new(remote.run(step).await?),
                ));
            }
        }
        Ok(comparisons)
    }

    /// Returns the harm of a deploy from these Compose files, if the server has further ones.
    pub(crate) fn missing_files(&self, files: &[String]) -> impl Iterator<Item = Loss> {
        let missing = changes::missing_files(&self.project, files).into_iter();
        missing.map(|text| Harm::Change.loss(text))
    }

    /// Checks a plan, and adds the harm that it would do to `losses`.
    pub(crate) fn take_over(
        &self,
        state: &State,
        plan: &mut Plan,
        transfers: Vec<DataTransfer>,
        comparisons: &[Comparison],
        losses: &mut BTreeSet<Loss>,
    ) -> Result<Takeover, Error> {
        let mut errors = Vec::new();
        for comparison in comparisons {
            match comparison.judge() {
                Ok(loss) => losses.extend(loss),
                Err(error) => errors.push(error),
            }
        }
        for step in plan.steps.iter().filter(|step| step.stored.is_none()) {
            let mut containers = self.project.containers.iter();
            if let Some(old) =
                containers.find(|old| service_name(&state.stack, &old.service) == step.name())
            {
                let found = changes::of_container(old, &step.spec).into_iter();
                losses.extend(found.map(|text| Harm::Change.loss(text)));
                errors.extend(self.moved_ports(state, plan, step));
            }
        }
        if !errors.is_empty() {
            return Err(Error::mistakes(errors));
        }
        unpin_record(plan);
        let specs = plan.steps.iter().map(|step| &step.spec);
        Ok(Takeover {
            transfers,
            keeps_images: keeps_images(state, specs, &self.project.containers),
        })
    }

    /// Refuses a service that listens only on its own node, and could run on another server than its visitors call.
    fn moved_ports(&self, state: &State, plan: &Plan, step: &Step) -> Option<String> {
        let mut ports = step
            .spec
            .endpoint
            .iter()
            .flat_map(|endpoint| &endpoint.ports);
        let is_local = ports.any(|port| port.publish_mode() == PublishMode::Host)
            || step
                .spec
                .task()
                .networks
                .iter()
                .any(|network| network.target == "host");
        let may_move = possible_nodes(state, plan, &step.spec)
            .iter()
            .any(|node| node.id != self.project.node_id);
        (is_local && may_move && !is_global(&step.spec)).then(|| format!(
            "{} uses the ports of its own node, and could start on another one; add `deploy: {{placement: {{constraints: [node.hostname == {}]}}}}`",
            step.name(), state.node_name(&self.project.node_id)
        ))
    }
}

/// Records the images as the file names them, so that the next deploy of that file is no new revision. The digests are
/// still in the labels, from which a rollback takes them.
fn unpin_record(plan: &mut Plan) {
    for spec in plan
        .record
        .services
        .iter_mut()
        .flat_map(|service| &mut service.spec)
    {
        let written = spec
            .annotations()
            .labels
            .get(IMAGE)
            .cloned()
            .unwrap_or_default();
        if let Some(container) =
            container_mut(spec).filter(|container| without_digest(&container.image) == written)
        {
            container.image = written;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_difference_stops_a_volume_and_needs_consent_for_a_copy() {
        for (volume, differing, extra, expected) in [
            (Some("data"), None, Some("b"), Ok(false)),
            (Some("data"), Some("a"), None, Err(())),
            (None, None, None, Ok(false)),
            (None, Some("a"), None, Ok(true)),
            (None, None, Some("b"), Ok(true)),
        ] {
            let source = Source {
                path: "/shop/data".into(),
                name: "data".into(),
                is_file: false,
                is_absolute: false,
                volume: volume.map(str::to_owned),
                hidden: BTreeSet::new(),
                place: Default::default(),
            };
            let [differing, extra] = [differing, extra]
                .map(|path: Option<&str>| Vec::from_iter(path.map(str::to_owned)));
            let comparison = Comparison::Upload(
                source,
                Box::new(AdoptionResult {
                    differing,
                    extra,
                    ..Default::default()
                }),
            );
            assert_eq!(
                comparison.judge().map(|loss| loss.is_some()).map_err(drop),
                expected,
                "{comparison:?}"
            );
        }
    }
}
