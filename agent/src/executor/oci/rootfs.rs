//! Prepares the root directory of a container. No process of the container may run meanwhile, because it could replace a
//! directory by a link.

use std::{
    fs::{self, File, Permissions},
    io,
    os::unix::fs::{PermissionsExt as _, symlink},
    path::{Component, Path, PathBuf},
};

use oci_spec::runtime::Mount;

use crate::disk::create_public_dirs;

/// The number of links that the kernel follows in one path.
const MAX_LINKS: usize = 40;

/// Returns an absolute path without `.` and `..`.
pub(super) fn clean(path: &Path) -> PathBuf {
    let mut cleaned = PathBuf::from("/");
    for part in path.components() {
        match part {
            Component::Normal(name) => cleaned.push(name),
            Component::ParentDir => drop(cleaned.pop()),
            _ => {}
        }
    }
    cleaned
}

/// Follows the links in a path as the container would. The result has no links, and need not exist.
pub(super) fn resolve(root: &Path, path: &Path) -> io::Result<PathBuf> {
    let parts = |path: &Path| Vec::from_iter(path.iter().rev().map(PathBuf::from));
    let (mut rest, mut done, mut links) = (parts(path), PathBuf::from("/"), 0);
    while let Some(part) = rest.pop() {
        let next = clean(&done.join(part));
        match fs::read_link(join(root, &next)) {
            Ok(_) if links == MAX_LINKS => return Err(rustix::io::Errno::LOOP.into()),
            Ok(target) => {
                links += 1;
                rest.extend(parts(&target));
            }
            Err(_) => done = next,
        }
    }
    Ok(done)
}

fn join(root: &Path, path: &Path) -> PathBuf {
    root.join(path.strip_prefix("/").unwrap_or(path))
}

/// Returns the place on the host of a path in the container. No link leads out of the root.
pub(super) fn locate(root: &Path, path: &Path) -> io::Result<PathBuf> {
    Ok(join(root, &resolve(root, path)?))
}

/// Adds what each container of Docker has: its working directory, `/etc/mtab`, and `/.dockerenv`, by which programs
/// detect a container.
pub(super) fn complete(root: &Path, dir: &Path) -> Result<(), String> {
    locate(root, dir)
        .and_then(|it| create_public_dirs(&it))
        .map_err(|error| {
            format!(
                "cannot create the working directory {}: {error}",
                dir.display()
            )
        })?;
    let add = || {
        let (etc, mark) = (locate(root, Path::new("/etc"))?, root.join(".dockerenv"));
        create_public_dirs(&etc)?;
        // An error means that the image has no such file.
        let _ = fs::remove_file(etc.join("mtab"));
        symlink("/proc/mounts", etc.join("mtab"))?;
        match File::create_new(mark) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            created => created?.set_permissions(Permissions::from_mode(0o755)),
        }
    };
    add().map_err(|error| format!("cannot create /etc/mtab and /.dockerenv: {error}"))
}

/// Checks the targets of sorted mounts, and evens out how runtimes treat them.
pub(super) fn fit(root: &Path, mounts: &mut [Mount]) -> Result<(), String> {
    let mut covered: Vec<PathBuf> = Vec::new();
    for mount in mounts {
        let asked = mount.destination().clone();
        let refused = |why: &dyn std::fmt::Display| format!("mount {asked:?}: {why}");
        let mut options = mount.options().clone().unwrap_or_default();
        if options.iter().any(|it| it == "bind") {
            // With a recursive propagation, crun would also bind the mounts below the source.
            let recursive = options
                .iter_mut()
                .filter(|it| ["rprivate", "rslave", "rshared"].contains(&it.as_str()));
            recursive.for_each(|it| it.replace_range(..1, ""));
        }
        let is_bind = mount.typ().as_deref() == Some("bind");
        let is_dir = !is_bind || mount.source().as_deref().is_some_and(Path::is_dir);
        // crun refuses this option for a file, which has no mounts below it anyway.
        options.retain(|it| is_dir || it != "rro");
        mount.set_options(Some(options.clone()));
        // The image says nothing about a target inside another mount.
        if covered.iter().any(|it| asked.starts_with(it)) {
            continue;
        }
        // The built-in runtime cannot mount at a link whose target is missing.
        let target = resolve(root, &asked).map_err(|it| refused(&it))?;
        if target == Path::new("/") {
            return Err(refused(&"the target cannot be the root directory"));
        }
        let found = fs::metadata(join(root, &target)).ok();
        let found = found.filter(|_| !covered.iter().any(|it| target.starts_with(it)));
        match found {
            Some(found) if found.is_dir() && !is_dir => {
                return Err(refused(
                    &"the source is a file, and the image has a directory there",
                ));
            }
            Some(found) if !found.is_dir() && is_dir => {
                return Err(refused(
                    &"the source is a directory, and the image has a file there",
                ));
            }
            // A tmpfs without a mode gets that of the directory that it covers.
            _ if mount.typ().as_deref() == Some("tmpfs") => {
                let mode = found.map_or(0o1777, |it| it.permissions().mode() & 0o7777);
                if !options.iter().any(|it| it.starts_with("mode=")) {
                    options.push(format!("mode={mode:o}"));
                }
                mount.set_options(Some(options));
            }
            _ => {}
        }
        // Runtimes refuse a link at the place of these, because it could lead them to other files than the kernel's.
        if !matches!(mount.typ().as_deref(), Some("proc" | "sysfs")) && asked != Path::new("/dev") {
            mount.set_destination(target.clone());
        }
        covered.extend([asked, target]);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_link_leads_out_of_the_root() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("root");
        fs::create_dir_all(root.join("a/b")).unwrap();
        for (link, target) in [
            ("up", "../../x"),
            ("a/b/absolute", "/up/y"),
            ("a/near", "b"),
            ("circle", "circle"),
        ] {
            symlink(target, root.join(link)).unwrap();
        }
        for (path, expected) in [
            ("/up", "x"),
            ("/../a/near/absolute/z", "x/y/z"),
            ("/a/near/..", "a"),
        ] {
            assert_eq!(locate(&root, Path::new(path)).unwrap(), root.join(expected));
        }
        assert!(locate(&root, Path::new("/circle")).is_err());
    }
}
