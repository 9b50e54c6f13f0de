//! Anonymous volumes that outlive their tasks. Each gets a name from its service, its target and its slot.

use skep_proto::v1::{Mount, Task, mount::Type};

use crate::{compose, labels::STACK, template};

/// The label of such a volume.
const LABEL: &str = "skep.anonymous";

/// The end of its name.
pub const SLOT: &str = "{{.Task.Slot}}";

/// The number of characters of a path that a name can have.
const MAX_PART: usize = 80;

/// Returns a path as a part of a volume's name. Different paths give different parts.
pub fn name_part(path: &str) -> String {
    let path = path.trim_matches('/');
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "_-".contains(letter);
    let letters = path.chars().take(MAX_PART);
    let part = String::from_iter(letters.map(|letter| if is_plain(letter) { letter } else { '.' }));
    if !part.is_empty() && part.replace('.', "/") == path {
        return part;
    }
    format!("{part}..{:08x}", compose::checksum(path))
}

/// Gives the mount of an anonymous volume its name.
pub fn keep(mount: &mut Mount, service: &str, stack: Option<&str>) {
    mount.source = format!("{service}.{}.{SLOT}", name_part(&mount.target));
    let labels = &mut mount.volume_options.get_or_insert_default().labels;
    labels.insert(LABEL.to_owned(), String::new());
    labels.extend(stack.map(|stack| (STACK.to_owned(), stack.to_owned())));
}

/// Returns the mount for a `VOLUME` of an image.
pub fn mount(target: &str, service: &str, stack: Option<&str>) -> Mount {
    let mut mount = Mount {
        r#type: Type::Volume.into(),
        target: format!("/{}", target.trim_matches('/')),
        ..Mount::default()
    };
    keep(&mut mount, service, stack);
    mount
}

/// Returns the mount for a `VOLUME` that the spec of a task does not know, because the tag of its image has moved.
/// `None` if the task keeps no such volumes.
pub fn unexpected(task: &Task, target: &str) -> Option<Mount> {
    if !compose::follows(task.spec()) || task.job_iteration.is_some() {
        return None;
    }
    let service = task.service_annotations();
    let stack = service.labels.get(STACK).map(String::as_str);
    let mut mount = mount(target, &service.name, stack);
    mount.source = template::expand_value(&mount.source, task, &Default::default()).ok()?;
    Some(mount)
}

/// Whether a mount is that of such a volume.
pub fn is_kept(mount: &Mount) -> bool {
    let options = mount.volume_options.as_ref();
    options.is_some_and(|options| options.labels.contains_key(LABEL))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn different_paths_never_share_a_volume() {
        assert_eq!(name_part("/var/www/html/"), "var.www.html");
        let long = "a".repeat(MAX_PART);
        let paths = [
            "a/b",
            "a.b",
            "a b",
            "a-b",
            "",
            "..",
            "ä",
            &long,
            &format!("{long}b"),
        ];
        let parts = std::collections::BTreeSet::from(paths.map(name_part));
        assert_eq!(parts.len(), paths.len());
        assert_eq!(name_part("a.b"), "a.b..108bf50c");
    }
}
