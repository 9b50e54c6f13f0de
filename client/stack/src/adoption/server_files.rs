//! Takes the variables and secrets of a project from its server. Those of the user's machine may be for development.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
};

use skep_client::Client;
use skep_compose::{Entry, Files, Options, Owner, Precedence, Project, VariableFiles};
use skep_model::variables::DOTENV;
use skep_proto_internal::adoption::{ComposeProject, adoption_step::Step};

use super::{Adoption, calls::Remote};
use crate::{Error, variables};

/// The size above which two files are not compared further, in bytes.
const MAX_FILE: usize = 2 << 20;

/// The user's files, with some of the server in their place.
pub(crate) struct Overlay<'a> {
    local: &'a dyn Files,
    remote: &'a BTreeMap<PathBuf, Vec<u8>>,
    /// All paths that were asked for.
    seen: RefCell<BTreeSet<PathBuf>>,
}

impl<'a> Overlay<'a> {
    fn new(local: &'a dyn Files, remote: &'a BTreeMap<PathBuf, Vec<u8>>) -> Self {
        Self {
            local,
            remote,
            seen: RefCell::default(),
        }
    }

    fn layer(&self, path: &Path) -> &dyn Files {
        self.seen.borrow_mut().insert(path.to_owned());
        if self.remote.contains_key(path) {
            self.remote
        } else {
            self.local
        }
    }
}

impl Files for Overlay<'_> {
    fn read(&self, path: &Path, limit: usize) -> io::Result<Vec<u8>> {
        self.layer(path).read(path, limit)
    }

    fn entry(&self, path: &Path, follow: bool) -> io::Result<Entry> {
        self.layer(path).entry(path, follow)
    }

    fn owner(&self, path: &Path) -> Owner {
        self.layer(path).owner(path)
    }
}

/// The project directory on both machines.
struct Directories<'a> {
    remote: Remote<'a>,
    project: &'a ComposeProject,
    local: PathBuf,
}

impl Directories<'_> {
    /// Reads the server's counterpart of a local path.
    async fn read(&self, path: &Path) -> Result<Option<Vec<u8>>, Error> {
        let relative = skep_compose::relative(&self.local, path);
        let paths = match relative == Path::new(DOTENV) && !self.project.env_files.is_empty() {
            true => self.project.env_files.clone(),
            false => vec![
                Path::new(&self.project.directory)
                    .join(relative)
                    .display()
                    .to_string(),
            ],
        };
        let mut contents = Vec::new();
        for path in paths {
            contents.extend(self.remote.run(Step::ReadFile(path)).await?.content);
        }
        Ok((!contents.is_empty()).then(|| contents.join(&b'\n')))
    }

    /// Loads the project with the server's files of variables. Each of them can lead to further ones.
    async fn load(
        &self,
        options: &Options,
        files: &dyn Files,
        fetched: &mut BTreeMap<PathBuf, Vec<u8>>,
    ) -> Result<Project, Error> {
        let named = options.files.iter().chain(&options.env_files);
        let mut asked = BTreeSet::from_iter(named.map(|path| options.directory.join(path)));
        loop {
            let overlay = Overlay::new(files, fetched);
            let loaded = Project::load(options, &overlay);
            let is_compose_file = |path: &PathBuf| {
                path.extension()
                    .is_some_and(|end| end == "yaml" || end == "yml" || end == "json")
            };
            let seen = overlay.seen.into_inner().into_iter();
            let new = Vec::from_iter(
                seen.filter(|path| !is_compose_file(path) && asked.insert(path.clone())),
            );
            if new.is_empty() {
                return loaded.map_err(|problem| Error::Refused(problem.to_string()));
            }
            for path in new {
                fetched.extend(self.read(&path).await?.map(|content| (path, content)));
            }
        }
    }
}

impl Adoption {
    /// Reads the server's files, and adds its variables to the stored ones in `options`. A file of variables that
    /// `is_committed` and is the same on both machines is a part of the release, and is not stored.
    ///
    /// # Errors
    /// Also fails if the project has a mistake.
    pub async fn begin(
        client: &Client,
        project: ComposeProject,
        options: &mut Options,
        files: &dyn Files,
        is_committed: impl Fn(&Path) -> bool,
    ) -> Result<Self, Error> {
        let located = Project::locate(options, files)
            .map_err(|problem| Error::Refused(problem.to_string()))?;
        let remote = Remote {
            client,
            project: &located.name,
            node_id: &project.node_id,
        };
        let directories = Directories {
            remote,
            project: &project,
            local: located.directory,
        };
        let (own, mut fetched) = (
            Options {
                precedence: Precedence::Files,
                ..options.clone()
            },
            BTreeMap::new(),
        );
        let loaded = directories.load(&own, files, &mut fetched).await?;
        let mut found = variables::importable(&loaded.variable_files);
        found.retain(|file, _| {
            let path = skep_compose::join(&loaded.directory, file);
            let is_same = fetched
                .get(&path)
                .is_none_or(|content| files.read(&path, MAX_FILE).is_ok_and(|own| own == *content));
            !(is_same && is_committed(&path))
        });
        let mut adoption = Self::default();
        adoption.keep_new(found, &mut options.stored);
        for path in loaded
            .secret_files()
            .filter(|path| files.entry(path, true).is_err())
        {
            adoption.secrets.extend(
                directories
                    .read(path)
                    .await?
                    .map(|content| (path.to_owned(), content)),
            );
        }
        Ok(Self {
            project,
            ..adoption
        })
    }

    /// A variable that the cluster has already stays, because a user has set it.
    fn keep_new(&mut self, found: VariableFiles, stored: &mut VariableFiles) {
        for variable in variables::flatten(&found) {
            let (file, name) = (variable.file, variable.name);
            match stored.entry(file.clone()).or_default().get(&name) {
                Some(value) if *value == variable.value => {}
                Some(_) => self.warnings.push(format!(
                    "{name} keeps its stored value, and not that of the server's {file}"
                )),
                None => {
                    for files in [&mut *stored, &mut self.variables] {
                        files
                            .entry(file.clone())
                            .or_default()
                            .insert(name.clone(), variable.value.clone());
                    }
                }
            }
        }
    }

    /// Returns the user's files together with the secrets from the server.
    pub(crate) fn files<'a>(&'a self, local: &'a dyn Files) -> Overlay<'a> {
        Overlay::new(local, &self.secrets)
    }
}
