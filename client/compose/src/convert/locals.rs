//! Mounts of the user's own files under the rules of Compose. A path to which a service can write becomes a volume, and
//! any other one a read-only copy.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
};

use skep_model::{
    backup::RESTORING,
    labels::STACK,
    service::container,
    upload::{Mode, Upload},
    volume::{
        account::{BEFORE_COPY, BEFORE_FAILOVER, BEFORE_RESTORE},
        anonymous::name_part,
        directory,
    },
};
use skep_proto::v1::{
    ContainerSpec, Mount, SecretReference, mount::Type, secret_reference::Target,
};

use super::{Converter, view::View};
use crate::{Entry, Place, files, problem::Result, tree::Value};

/// The size of the largest file that becomes a secret or a config, in bytes.
const MAX_PAYLOAD: usize = 256 << 10;

/// The number of dots in the name of a volume up to which its path can be found.
const MAX_DOTS: usize = 10;

/// A file or directory that must be uploaded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Source {
    /// Its absolute path.
    pub path: PathBuf,
    /// Its path for people.
    pub name: String,
    /// Whether it is a single file.
    pub is_file: bool,
    /// Whether its first mount names it by its absolute path, so that the user may mean that path of a node.
    pub is_absolute: bool,
    /// The volume that it fills. `None` for a read-only copy.
    pub volume: Option<String>,
    /// The relative paths in it that no container sees, because other mounts are there.
    pub hidden: BTreeSet<PathBuf>,
    /// Its first mount.
    pub place: Place,
}

/// The user's paths in all services of a project.
#[derive(Default)]
pub(super) struct Locals {
    /// Those that running services mount from their nodes. Their data is there, so no copy may take their place.
    of_nodes: BTreeSet<PathBuf>,
    writable: BTreeSet<PathBuf>,
    /// The volumes to which running services can write. The cluster may not know of a write yet.
    open: BTreeSet<String>,
    /// The paths that have volumes of their own.
    roots: BTreeSet<PathBuf>,
    pub sources: Vec<Source>,
    /// The positions in `sources`.
    positions: BTreeMap<PathBuf, usize>,
}

/// Whether the file has written the source of a mount as an absolute path.
fn is_absolute(entry: View<'_>) -> bool {
    let source = entry.node.and_then(|node| node.get("source"));
    source.is_some_and(|source| matches!(source.value, Value::Text(_)))
}

impl<'a> Converter<'a> {
    /// Returns the path of a mount of the user's files. A path inside the project counts however it is written.
    fn local_path<'b>(&self, entry: View<'b>) -> Option<&'b Path> {
        let directory = &self.project.directory;
        match &entry.node?.get("source")?.value {
            Value::Local(path) => Some(Path::new(path)),
            // The cluster has recorded the data of an earlier stack, or of the user, in this directory of a node.
            Value::Text(path)
                if directory::name(path).is_some_and(|name| self.written.contains(&name)) =>
            {
                None
            }
            Value::Text(path) if entry.peek("type") == "bind" && !path.ends_with(".sock") => {
                let is_inside = directory.parent().is_some()
                    && self
                        .real_path(&files::join(directory, path))
                        .starts_with(directory);
                is_inside.then_some(Path::new(path))
            }
            _ => None,
        }
    }

    /// Returns a path such as `$PWD/data` without the link through which the user has entered the working directory.
    fn real_path(&self, path: &Path) -> PathBuf {
        let inside = self
            .project
            .linked_directory
            .as_ref()
            .and_then(|linked| path.strip_prefix(linked).ok());
        inside.map_or_else(
            || path.to_owned(),
            |inside| files::join(&self.project.working_directory, inside),
        )
    }

    /// Decides which paths get volumes.
    pub(super) fn survey_locals(&mut self) {
        let running = self
            .running
            .values()
            .filter_map(|service| container(service.spec().task()));
        let mounts = running.flat_map(|spec| &spec.mounts);
        let open = mounts.clone().filter(|mount| !mount.readonly);
        self.locals.open = open.map(|mount| mount.source.clone()).collect();
        let bound = mounts.filter(|mount| mount.r#type() == Type::Bind);
        let bound = BTreeSet::from_iter(bound.map(|mount| Path::new(&mount.source)));
        let services = self.root.part("services").entries();
        let mut paths = Vec::new();
        for entry in services.flat_map(|(_, service)| service.items("volumes")) {
            match self.local_path(entry) {
                Some(path) if bound.contains(path) => {
                    self.locals.of_nodes.insert(path.to_owned());
                }
                Some(path) => {
                    let path = self.real_path(path);
                    self.locals
                        .writable
                        .extend((!entry.flag("read_only")).then(|| path.clone()));
                    paths.push(path);
                }
                None => {}
            }
        }
        let mounted = BTreeSet::from_iter(paths);
        // A file may replace several mounts by one of the directory above them.
        let earlier = self.written.iter().chain(&self.locals.open);
        let earlier = earlier.filter_map(|name| self.path_of(name));
        let inner = earlier.filter(|path| path.ancestors().any(|above| mounted.contains(above)));
        let roots = mounted.iter().filter_map(|path| self.root_of(path));
        self.locals.roots = roots.chain(inner).collect();
    }

    /// Reverses [`Self::volume_name`], for paths whose only special characters are dots.
    fn path_of(&self, volume: &str) -> Option<PathBuf> {
        // The earlier content of a volume is no directory inside it.
        let marks = [BEFORE_COPY, BEFORE_FAILOVER, BEFORE_RESTORE, RESTORING];
        if marks.iter().any(|mark| volume.contains(mark)) {
            return None;
        }
        let part = volume
            .strip_prefix(&self.project.name)?
            .strip_prefix("_local.")?;
        let Some((text, _checksum)) = part.rsplit_once("..") else {
            return Some(self.project.directory.join(part.replace('.', "/")));
        };
        let pieces = Vec::from_iter(text.split('.'));
        let path = |slashes: usize| {
            let mut path = pieces[0].to_owned();
            for (index, piece) in pieces.iter().skip(1).take(MAX_DOTS).enumerate() {
                path += if slashes >> index & 1 == 1 { "/" } else { "." };
                path += piece;
            }
            files::join(&self.project.directory, path)
        };
        let mut paths = (0..1 << MAX_DOTS.min(pieces.len() - 1)).map(path);
        paths.find(|path| self.volume_name(path) == volume)
    }

    /// Whether a mount is one of the user's files, and not of the node's.
    pub(super) fn is_local(&self, entry: View<'_>) -> bool {
        self.local_path(entry)
            .is_some_and(|path| !self.locals.of_nodes.contains(path))
    }

    /// Returns the path whose volume has `path`. Data stays in the volume that has it, whatever the file mounts later.
    fn root_of(&self, path: &Path) -> Option<PathBuf> {
        if self.locals.open.contains(&self.volume_name(path)) {
            return Some(path.to_owned());
        }
        let mut above = path.ancestors();
        let holder = above.find(|other| self.written.contains(&self.volume_name(other)));
        let outermost = || {
            path.ancestors()
                .filter(|other| self.locals.writable.contains(*other))
                .last()
        };
        holder.or_else(outermost).map(Path::to_owned)
    }

    /// Returns a name that is the same in each checkout of the project.
    fn volume_name(&self, path: &Path) -> String {
        let home = self.project.variables.get("HOME").map(Path::new);
        let mut above = self.project.directory.ancestors().enumerate();
        let (steps, below) = above
            .find_map(|(steps, base)| Some((steps, path.strip_prefix(base).ok()?)))
            .unwrap_or((0, path));
        let relative = match home.and_then(|home| path.strip_prefix(home).ok()) {
            Some(own) if steps > 1 => Path::new("~").join(own),
            _ => Path::new(&"../".repeat(steps)).join(below),
        };
        format!(
            "{}_local.{}",
            self.project.name,
            name_part(&relative.to_string_lossy())
        )
    }

    /// Adds the mount of a local path. All mounts inside it must be in `container` already.
    pub(super) fn add_local(
        &mut self,
        service: &str,
        entry: View<'a>,
        mount: Mount,
        container: &mut ContainerSpec,
    ) -> Result<()> {
        let path = self.real_path(Path::new(&mount.source));
        let name = self.context.name(&path);
        match self.context.files.entry(&path, true) {
            Ok(Entry::File(_)) if self.root_of(&path).is_none() && self.is_small(&path) => {
                return self.copy_file(entry, &mount, container);
            }
            Ok(Entry::File(_) | Entry::Directory(_)) => {}
            Ok(Entry::Other) => {
                return Err(entry.problem(format!(
                    "{name} is a socket or a device, which cannot be uploaded; for one that the nodes have, write its absolute path"
                )));
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                if let Some(secret) = self.present_secret(service, &mount) {
                    self.context.warn(entry.problem(format!(
                        "{name} does not exist, so the secret {} stays as it is",
                        secret.secret_name
                    )));
                    container.secrets.push(secret);
                    return Ok(());
                }
                if !mount
                    .bind_options
                    .is_some_and(|options| options.createmountpoint)
                {
                    return Err(entry.problem(format!(
                        "{name} does not exist; create it, or set `create_host_path: true`"
                    )));
                }
                let is_near_data = self
                    .locals
                    .roots
                    .iter()
                    .any(|root| root.starts_with(&path) || path.starts_with(root));
                if mount.readonly && !is_near_data
                    || Path::new(&mount.target)
                        .extension()
                        .is_some_and(|end| end != "d")
                {
                    self.context.warn(entry.problem(format!(
                        "{name} does not exist, so the service gets an empty directory"
                    )));
                }
            }
            // The directory of a local database often belongs to its user.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied && !mount.readonly => {}
            Err(error) => return Err(self.context.unreadable(&path, &error, entry.place)),
        }
        let inner = self
            .locals
            .roots
            .iter()
            .filter(|root| root.starts_with(&path) && **root != path);
        for root in inner.cloned().rev().collect::<Vec<_>>() {
            let target = Path::new(&mount.target).join(root.strip_prefix(&path).unwrap_or(&root));
            if !container.mounts.iter().any(|other| {
                target.starts_with(&other.target) && other.target.len() > mount.target.len()
            }) {
                let inner = self.local_mount(entry, &root, &target, mount.readonly, container);
                container.mounts.push(inner);
            }
        }
        let own = self.local_mount(
            entry,
            &path,
            Path::new(&mount.target),
            mount.readonly,
            container,
        );
        container.mounts.push(own);
        Ok(())
    }

    /// Returns the secret that an earlier deploy has made of a mounted file, such as `.env`. A clean clone lacks it.
    fn present_secret(&self, service: &str, mount: &Mount) -> Option<SecretReference> {
        let running = self
            .running(service)
            .filter(|_| mount.readonly && self.project.has_stored_variables)?;
        let is_there = |secret: &&SecretReference| matches!(&secret.target, Some(Target::File(file)) if file.name == mount.target);
        let found = running.secrets.iter().find(is_there)?;
        Some(SecretReference {
            secret_id: String::new(),
            ..found.clone()
        })
    }

    fn is_small(&self, path: &Path) -> bool {
        let data = self.context.files.read(path, MAX_PAYLOAD + 1);
        !data.is_ok_and(|data| data.len() > MAX_PAYLOAD)
    }

    /// Returns a mount whose upload has the position of its source as its ID.
    fn local_mount(
        &mut self,
        entry: View<'_>,
        path: &Path,
        target: &Path,
        readonly: bool,
        container: &ContainerSpec,
    ) -> Mount {
        let root = self.root_of(path);
        let volume = root.as_deref().map(|root| self.volume_name(root));
        let root = root.unwrap_or_else(|| path.to_owned());
        let below = path.strip_prefix(&root).unwrap_or(path);
        let is_file = matches!(self.context.files.entry(&root, true), Ok(Entry::File(_)));
        let targets = container
            .mounts
            .iter()
            .map(|other| Path::new(&other.target));
        let covered =
            targets.filter_map(|other| Some(below.join(other.strip_prefix(target).ok()?)));
        let covered = BTreeSet::from_iter(covered);
        let position = *self
            .locals
            .positions
            .entry(root.clone())
            .or_insert(self.locals.sources.len());
        if position == self.locals.sources.len() {
            self.locals.sources.push(Source {
                name: self.context.name(&root),
                path: root.clone(),
                is_file,
                is_absolute: is_absolute(entry),
                volume: volume.clone(),
                hidden: covered.clone(),
                place: entry.place.clone(),
            });
        }
        self.locals.sources[position].hidden.retain(|hidden| {
            covered.contains(hidden) || !(hidden.starts_with(below) || below.starts_with(hidden))
        });
        let mut mount = Mount {
            r#type: Type::Volume.into(),
            target: target.to_string_lossy().into_owned(),
            readonly,
            ..Mount::default()
        };
        let options = mount.volume_options.get_or_insert_default();
        // The upload of a file is a directory with that file.
        let subpath = root
            .file_name()
            .filter(|_| is_file)
            .map_or(below, Path::new);
        (options.subpath, options.nocopy) = (subpath.to_string_lossy().into_owned(), true);
        options
            .labels
            .insert(STACK.to_owned(), self.project.name.clone());
        let mode = if volume.is_some() {
            Mode::Follow
        } else {
            Mode::Copy
        };
        Upload {
            id: position.to_string(),
            mode,
        }
        .set(&mut mount);
        mount.source = volume.unwrap_or_default();
        mount
    }
}
