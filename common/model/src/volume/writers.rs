//! Decides which tasks may write to the same data on a node at the same time.

use std::collections::BTreeSet;

use skep_proto::v1::Task;
use skep_proto_internal::inventory::ForeignContainer;

use super::{Mounted, directory::is_directory, named, named_of_task, of_task};
use crate::{
    compose,
    image::Reference,
    labels::{SHARES, STACK},
    service::container,
};

/// Returns the name of the data that keeps `new` from starting beside `other`, which runs on the same node.
///
/// Two services may write to a volume if one file gives it to both, or a file declares it external. A task that is being
/// stopped has no file any more.
pub fn conflict(new: &Task, other: &Task, is_stopping: bool) -> Option<String> {
    let (own, theirs) = (new.service_annotations(), other.service_annotations());
    if own.name == theirs.name
        || !compose::follows(new.spec())
        || !(is_stopping || compose::follows(other.spec()))
    {
        return None;
    }
    let is_same_stack = own.labels.get(STACK) == theirs.labels.get(STACK);
    let is_asked = |name: &str| match () {
        () if is_same_stack => !is_stopping && (shares(new, name) || shares(other, name)),
        // Unrelated applications often share a directory. The same program twice is a database under a new name.
        () if is_directory(name) => program(new) != program(other),
        () => is_external(new, name) || is_external(other, name),
    };
    let taken = written(other);
    written(new)
        .into_iter()
        .find(|name| taken.contains(name) && !is_asked(name))
}

/// Returns the volumes and directories for which [`excludes`] must be asked. They include volumes on shared storage.
pub fn guarded(task: &Task) -> BTreeSet<String> {
    if !task.service_annotations().labels.contains_key(STACK) {
        return BTreeSet::new();
    }
    let named = named_of_task(task, None).into_iter();
    let writable = named.filter(|mounted| !mounted.is_readonly);
    writable
        .map(|mounted| mounted.name)
        .chain(written(task))
        .collect()
}

/// Whether a container that writes to a [`guarded`] volume or directory keeps a task from starting.
///
/// Unrelated applications often share a directory or an external volume, so there only the same application does.
pub fn excludes(other: &ForeignContainer, task: &Task, name: &str) -> bool {
    let is_same_project = task.service_annotations().labels.get(STACK) == Some(&other.project);
    let is_private = !is_external(task, name) && written(task).iter().any(|own| own == name);
    let own = container(task.spec()).and_then(|spec| application(&spec.image));
    let may_be_same = own
        .zip(application(&other.image))
        .is_none_or(|(own, theirs)| own == theirs);
    is_same_project || compose::follows(task.spec()) && (is_private || may_be_same)
}

/// Returns the command that stops a container for good.
pub fn stop_command(other: &ForeignContainer) -> String {
    match &*other.project {
        "" => format!("docker stop {}", other.name),
        project => format!("docker compose -p {project} down"),
    }
}

/// Explains why a task does not start on a volume beside a container.
pub fn refusal(other: &ForeignContainer, volume: &str) -> String {
    let (name, command) = (&other.name, stop_command(other));
    format!(
        "the container {name} writes to {volume} already, and two writers destroy most databases; stop it on that node with `{command}`"
    )
}

/// Returns the last part of an image's name, which is the same in each registry. `None` for an ID.
fn application(image: &str) -> Option<&str> {
    let reference = Reference::parse(image).filter(|reference| !reference.is_id())?;
    reference.name.rsplit('/').next()
}

/// Returns the names of the volumes and directories to which a task can write.
pub fn written(task: &Task) -> Vec<String> {
    let writable = |mounted: Mounted| (!mounted.is_readonly).then_some(mounted.name);
    of_task(task, None)
        .into_iter()
        .filter_map(writable)
        .collect()
}

fn shares(task: &Task, name: &str) -> bool {
    let names = SHARES.get(&task.service_annotations().labels);
    names.is_some_and(|names| names.iter().any(|shared| shared == name))
}

fn is_external(task: &Task, name: &str) -> bool {
    let mounts = named(task.spec()).filter(|mount| mount.source == name);
    let mut options = mounts.flat_map(|mount| &mount.volume_options);
    !options.any(|options| options.labels.contains_key(STACK))
}

fn program(task: &Task) -> Option<String> {
    Some(Reference::parse(&container(task.spec())?.image)?.repository())
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::{ContainerSpec, Mount, mount::Type, task_spec::Runtime};

    use super::*;
    use crate::labels::COMPOSE;

    /// Returns a task from the words `STACK_SERVICE IMAGE SOURCE` and its properties.
    fn task(text: &str) -> Task {
        let words = Vec::from_iter(text.split(' '));
        let (stack, has) = (&words[0][..4], |word| words.contains(&word));
        let label = |is_set: bool, name: &str, value: &str| {
            is_set.then(|| (name.to_owned(), value.to_owned()))
        };
        let mut mount = Mount {
            source: words[2].to_owned(),
            readonly: has("ro"),
            ..Mount::default()
        };
        mount.set_type(if is_directory(words[2]) {
            Type::Bind
        } else {
            Type::Volume
        });
        mount
            .volume_options
            .get_or_insert_default()
            .labels
            .extend(label(!has("external"), STACK, stack));
        let mut task = Task::default();
        let service = task.service_annotations_mut();
        service.name = words[0].to_owned();
        service.labels.extend(label(true, STACK, stack));
        service
            .labels
            .extend(label(has("shares"), SHARES.name, words[2]));
        task.spec_mut().runtime = Some(Runtime::Container(ContainerSpec {
            image: words[1].to_owned(),
            labels: label(!has("swarm"), COMPOSE.name, "true")
                .into_iter()
                .collect(),
            mounts: vec![mount],
            ..Default::default()
        }));
        task
    }

    #[test]
    fn a_foreign_container_may_only_share_common_data_with_another_application() {
        let id = format!("sha256:{}", "a".repeat(64));
        for (new, image, project, is_refused) in [
            ("shop_db pg data", "restic", "", true),
            ("shop_db pg data ro", "pg", "shop", false),
            ("shop_db pg data external", "restic", "", false),
            ("shop_db pg data external", "pg:16", "old", true),
            ("shop_db pg /srv/db", "restic", "backup", false),
            ("shop_db pg /srv/db", "postgis", "shop", true),
            ("shop_db pg /srv/db", "mirror.example/pg", "", true),
            ("shop_db pg /srv/db", &*id, "", true),
            ("shop_db pg data swarm", "pg", "", false),
            ("shop_db pg data swarm", "pg", "shop", true),
        ] {
            let other = ForeignContainer {
                image: image.to_owned(),
                project: project.to_owned(),
                ..Default::default()
            };
            let task = task(new);
            let found = guarded(&task)
                .iter()
                .any(|name| excludes(&other, &task, name));
            assert_eq!(found, is_refused, "{new}, {other:?}");
        }
    }

    #[test]
    fn a_second_writer_needs_a_file_that_asks_for_it() {
        for (new, other, is_stopping, is_refused) in [
            ("shop_db pg data", "shop_db pg data", false, false),
            ("shop_new pg data", "shop_db pg data", false, true),
            ("shop_new pg other", "shop_db pg data", false, false),
            ("shop_new pg data ro", "shop_db pg data", false, false),
            ("shop_new pg data shares", "shop_db pg data", false, false),
            (
                "shop_new pg data shares",
                "shop_db pg data shares",
                true,
                true,
            ),
            ("shop_new pg data swarm", "shop_db pg data", false, false),
            ("shop_new pg data", "shop_db pg data swarm", false, false),
            ("shop_new pg data", "shop_db pg data swarm", true, true),
            (
                "blog_db pg data shares",
                "shop_db pg data shares",
                false,
                true,
            ),
            ("blog_db pg data external", "shop_db pg data", false, false),
            ("blog_db pg:2 /srv/db", "shop_db pg:1 /srv/db", false, true),
            (
                "blog_sync restic /srv/db",
                "shop_db pg /srv/db",
                false,
                false,
            ),
        ] {
            let found = conflict(&task(new), &task(other), is_stopping);
            assert_eq!(found.is_some(), is_refused, "{new}, {other}, {is_stopping}");
        }
    }
}
