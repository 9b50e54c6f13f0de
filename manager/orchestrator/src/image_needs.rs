//! The images and uploads that services, tasks and the histories of stacks refer to.

use std::collections::{BTreeMap, BTreeSet};

use skep_model::{
    cluster_image,
    image::without_digest,
    labels::{IMAGE_FACTS, STACK},
    resource,
    service::container,
};
use skep_proto::{
    skep::StackRevision,
    v1::{Resource, Service, ServiceSpec, TaskSpec},
};
use skep_store::{By, Snapshot, Task};

/// What the cluster must keep.
#[derive(Debug, Default, PartialEq)]
pub struct Needs {
    /// The description of one user, by the ID of each stored image or upload.
    users: BTreeMap<String, String>,
    /// The names by which specs refer to stored images.
    names: BTreeSet<String>,
    references: BTreeSet<String>,
    /// The description of a revision of a newer version, which may need any image.
    unknown: Option<String>,
}

impl Needs {
    /// Reads all specs.
    pub fn of(snapshot: &Snapshot) -> Self {
        let mut needs = Self::default();
        for service in snapshot.all::<Service>() {
            let user = || format!("the service {}", service.spec().annotations().name);
            let specs = service.spec.iter().chain(&service.previous_spec);
            specs.for_each(|spec| needs.add_service(spec, user));
        }
        for record in
            snapshot.find::<Resource>(By::name_prefix(&resource::name::<StackRevision>("")))
        {
            let stack = record
                .annotations()
                .labels
                .get(STACK)
                .map_or("", String::as_str);
            let user = || format!("the history of the stack {stack}");
            match resource::read::<StackRevision>(record) {
                Ok(revision) => {
                    let services = revision.spec().services.iter();
                    services.for_each(|service| needs.add_service(service.spec(), user));
                }
                Err(_) => needs.unknown = Some(user()),
            }
        }
        for task in snapshot.all::<Task>() {
            needs.add_task(task.spec(), || format!("the task {}", task.id));
        }
        needs
    }

    fn add_service(&mut self, spec: &ServiceSpec, user: impl Fn() -> String) {
        self.add_task(spec.task(), user);
        let (labels, image) = (
            &spec.annotations().labels,
            container(spec.task()).map_or("", |container| &container.image),
        );
        if let Some(name) =
            cluster_image::parse(image).and_then(|_| cluster_image::name(without_digest(image)))
        {
            self.names.extend(
                labels
                    .get(STACK)
                    .map(|stack| cluster_image::in_stack(stack, &name)),
            );
            self.names.insert(name);
        }
        // A rollback returns to the digest that a tag has had.
        let facts = IMAGE_FACTS
            .get(labels)
            .and_then(|text| serde_json::from_str::<serde_json::Value>(&text).ok());
        let digest = facts
            .as_ref()
            .and_then(|facts| facts["digest"].as_str())
            .filter(|digest| !digest.is_empty());
        self.references
            .extend(digest.map(|digest| format!("{}@{digest}", without_digest(image))));
    }

    fn add_task(&mut self, task: &TaskSpec, user: impl Fn() -> String) {
        for id in cluster_image::needed(task) {
            self.users.entry(id).or_insert_with(&user);
        }
        if let Some(container) =
            container(task).filter(|container| !self.references.contains(&container.image))
        {
            self.references.insert(container.image.clone());
        }
    }

    /// Describes something that needs a stored image or upload.
    pub fn user(&self, image_id: &str) -> Option<&str> {
        self.users
            .get(image_id)
            .or(self.unknown.as_ref())
            .map(String::as_str)
    }

    /// Whether a spec may refer to a stored image by this name.
    pub fn has_name(&self, name: &str) -> bool {
        self.unknown.is_some() || self.names.contains(name)
    }

    /// Returns the references of all images. `None` if they are not all known.
    pub fn references(self) -> Option<BTreeSet<String>> {
        self.unknown.is_none().then_some(self.references)
    }
}
