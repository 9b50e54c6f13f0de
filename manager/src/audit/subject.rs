//! Finds out what a change is about: the name of its object, and the stack.

use bytes::Bytes;
use prost::Message;
use skep_model::{
    cluster_image, labels::STACK, node, resource::Kind, rights, team::quota::Measure, variables,
    volume,
};
use skep_proto::{
    Any,
    skep::{
        AccessFrame, CreateImageRequest, SharedNetwork, StackLimits, StackLock, StackRevision,
        User, access_request::Purpose,
    },
    v1::{
        Annotations, Config, CreateResourceRequest, Network, Node, RemoveNetworkRequest, Resource,
        Secret, Service, UpdateResourceRequest, UpdateSecretRequest,
    },
};
use skep_proto_internal::{
    adoption::{AdoptionStep, adoption_step::Step},
    inventory::{CopyVolumesRequest, ExportVolumesRequest, RestoreVolumesRequest},
    variables::ChangeVariablesRequest,
};
use skep_store::{By, Snapshot, Task};

/// The target of a change, as the audit trail names it.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Subject {
    /// The name or the ID, as the request has it.
    pub given: String,
    pub name: String,
    pub stack: String,
    pub detail: String,
    /// Whether only a refusal is worth an entry, as for the renewal of a lock.
    pub is_routine: bool,
}

/// A message of which only the first field is read.
#[derive(Clone, PartialEq, Message)]
struct First {
    #[prost(bytes = "bytes", tag = "1")]
    field: Bytes,
}

fn first(message: Bytes) -> Option<Bytes> {
    Some(First::decode(message).ok()?.field)
}

impl Subject {
    /// Reads the first message of a request.
    pub(crate) fn of(snapshot: &Snapshot, method: &str, request: Bytes) -> Option<Self> {
        let mut subject = match method {
            "EnterTask" => {
                let frame = AccessFrame::decode(request).ok()?;
                let (subject, purpose) = (Self::stored(snapshot, frame.id.clone()), purpose(frame));
                Self {
                    given: format!("{}: {purpose}", subject.given),
                    name: format!("{}: {purpose}", subject.name),
                    ..subject
                }
            }
            "RemoveNetwork" => Self::stored(
                snapshot,
                RemoveNetworkRequest::decode(request).ok()?.network_id,
            ),
            "CreateImage" => Self::stored(
                snapshot,
                CreateImageRequest::decode(request)
                    .ok()?
                    .image?
                    .names
                    .join(", "),
            ),
            "CreateResource" => {
                let request = CreateResourceRequest::decode(request).ok()?;
                Self::new(&request.annotations?).with(snapshot, request.payload)
            }
            "UpdateResource" => {
                let request = UpdateResourceRequest::decode(request).ok()?;
                let token = |payload: &Option<Any>| {
                    let lock = payload
                        .as_ref()
                        .filter(|payload| payload.type_url.starts_with(StackLock::NAME))?;
                    Some(StackLock::decode(&*lock.value).ok()?.token)
                };
                let held = snapshot
                    .get::<Resource>(&request.resource_id)
                    .and_then(|stored| token(&stored.payload));
                Self {
                    is_routine: held.is_some() && held == token(&request.payload),
                    ..Self::stored(snapshot, request.resource_id).with(snapshot, request.payload)
                }
            }
            "UpdateSecret" => {
                let request = UpdateSecretRequest::decode(request).ok()?;
                // A deploy compares secrets in this way.
                let is_routine = request
                    .secret_version
                    .is_some_and(|version| version.index == u64::MAX);
                Self {
                    is_routine,
                    ..Self::stored(snapshot, request.secret_id)
                }
            }
            "ChangeVariables" => Self::of_variables(ChangeVariablesRequest::decode(request).ok()?),
            "RunAdoptionStep" => Self::of_adoption(AdoptionStep::decode(request).ok()?)?,
            "ExportVolumes" => {
                let names = ExportVolumesRequest::decode(request).ok()?.names;
                Self::stored(snapshot, names.join(", "))
            }
            "RestoreVolumes" => {
                let sources = RestoreVolumesRequest::decode(request).ok()?.sources;
                Self::stored(snapshot, Vec::from_iter(sources.into_keys()).join(", "))
            }
            "CopyVolumes" => {
                let CopyVolumesRequest { stack, sources } =
                    CopyVolumesRequest::decode(request).ok()?;
                let pairs = Vec::from_iter(
                    sources
                        .iter()
                        .map(|(target, source)| format!("{source} to {target}")),
                );
                Self {
                    stack,
                    ..Self::stored(snapshot, pairs.join(", "))
                }
            }
            "CheckDeploy" | "ListVariables" | "FindProject" => Self {
                stack: String::from_utf8(first(request)?.into()).ok()?,
                ..Self::default()
            },
            "CreateExtension" => Self::new(&Annotations::decode(first(request)?).ok()?),
            "CreateService" | "CreateNetwork" | "CreateSecret" | "CreateConfig"
            | "CreateVolume" => Self::new(&Annotations::decode(first(first(request)?)?).ok()?),
            _ => Self::stored(snapshot, String::from_utf8(first(request)?.into()).ok()?),
        };
        subject.is_routine |= matches!(method, "CreateExtension" | "ImportBlob");
        Some(subject)
    }

    /// Names the variables. A name that is not valid may be a part of a value.
    fn of_variables(request: ChangeVariablesRequest) -> Self {
        let set = request.set.iter().map(|variable| ("", &variable.name));
        let removed = request.remove.iter().map(|variable| ("-", &variable.name));
        let valid = set
            .chain(removed)
            .filter(|(_, name)| variables::is_name(name));
        let name = match request.purge {
            true => "all variables".to_owned(),
            false => Vec::from_iter(valid.map(|(sign, name)| format!("{sign}{name}"))).join(", "),
        };
        Self {
            given: name.clone(),
            name,
            stack: request.stack,
            ..Self::default()
        }
    }

    fn of_adoption(request: AdoptionStep) -> Option<Self> {
        let (name, is_routine) = match request.step? {
            Step::ReadFile(path) => (format!("read {path}"), false),
            Step::Switch(_) => ("stop the Compose project".to_owned(), false),
            Step::HandBack(_) => ("hand the data back".to_owned(), false),
            _ => ("the Compose project".to_owned(), true),
        };
        Some(Self {
            given: name.clone(),
            name,
            stack: request.project,
            is_routine,
            ..Self::default()
        })
    }

    fn new(object: &Annotations) -> Self {
        Self {
            given: object.name.clone(),
            name: object.name.clone(),
            stack: object.labels.get(STACK).cloned().unwrap_or_default(),
            ..Self::default()
        }
    }

    /// Looks up an ID, or the name of a volume or an image.
    fn stored(snapshot: &Snapshot, given: String) -> Self {
        let id = &*given;
        let object = (snapshot
            .get::<Service>(id)
            .map(|service| service.spec().annotations()))
        .or_else(|| Some(snapshot.get::<Resource>(id)?.annotations()))
        .or_else(|| Some(snapshot.get::<Secret>(id)?.spec().annotations()))
        .or_else(|| Some(snapshot.get::<Config>(id)?.spec().annotations()))
        .or_else(|| Some(snapshot.get::<Network>(id)?.spec().annotations()))
        .or_else(|| Some(snapshot.get::<Task>(id)?.service_annotations()));
        if let Some(object) = object {
            return Self {
                given,
                ..Self::new(object)
            };
        }
        let mut copies = snapshot.find::<Resource>(By::name_prefix(&volume::record_name(id, "")));
        let stack = copies.find_map(|copy| Some(&**copy.annotations().labels.get(STACK)?));
        let stack = stack.or_else(|| Some(cluster_image::owner(id)?.0));
        Self {
            name: snapshot
                .get::<Node>(id)
                .map_or(id, |found| node::name(found))
                .to_owned(),
            stack: stack.unwrap_or_default().to_owned(),
            given,
            ..Self::default()
        }
    }

    /// Adds what a new payload says.
    fn with(mut self, snapshot: &Snapshot, payload: Option<Any>) -> Self {
        let Any { type_url, value } = payload.unwrap_or_default();
        let kind = type_url.split_once('/').map_or("", |(kind, _)| kind);
        self.detail = detail(kind, &value).unwrap_or_default();
        if let Some((SharedNetwork::NAME, id)) = self.name.split_once('/')
            && let Some(network) = snapshot.get::<Network>(id)
        {
            self.name = format!(
                "{}/{}",
                SharedNetwork::NAME,
                network.spec().annotations().name
            );
        }
        self
    }
}

fn detail(kind: &str, value: &[u8]) -> Option<String> {
    Some(match kind {
        User::NAME => {
            let user = User::decode(value).ok()?;
            let end = user.expires.map(|end| format!(" until {end}"));
            rights::describe(&user.grants) + &end.unwrap_or_default()
        }
        StackRevision::NAME => {
            let revision = StackRevision::decode(value).ok()?;
            let outcome = revision.outcome().as_str_name().to_lowercase();
            match (revision.rollback_to, &*revision.commit) {
                (0, "") => outcome,
                (0, commit) => format!("{outcome}, commit {commit}"),
                (number, _) => format!("{outcome}, rollback to {number}"),
            }
        }
        SharedNetwork::NAME => format!(
            "shared with [{}]",
            SharedNetwork::decode(value).ok()?.stacks.join(", ")
        ),
        StackLimits::NAME => {
            let limits = StackLimits::decode(value).ok()?;
            let amounts = Measure::ALL.map(|measure| Some(measure.show(measure.limit(&limits)?)));
            Vec::from_iter(amounts.into_iter().flatten()).join(", ")
        }
        _ => return None,
    })
}

/// Returns what is done in a task. The arguments of a command are left out, because they can be passwords.
fn purpose(frame: AccessFrame) -> String {
    match frame.request.and_then(|request| request.purpose) {
        Some(Purpose::Exec(exec)) => format!(
            "exec {}",
            exec.command.first().map_or("", |program| program)
        ),
        Some(Purpose::Download(path)) => format!("copy from {path}"),
        Some(Purpose::Upload(upload)) => format!("copy to {}", upload.path),
        Some(Purpose::Connect(0)) => "check of access".to_owned(),
        Some(Purpose::Connect(port)) => format!("port {port}"),
        _ => "unknown".to_owned(),
    }
}
