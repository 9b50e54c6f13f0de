//! The state that all steps of loading share: files, limits and warnings.

use std::{
    collections::BTreeMap,
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use skep_model::variables::DOTENV;

use crate::{
    expanded::Expanded,
    files::{self, Files},
    problem::{Place, Problem, Result},
    stored::{Precedence, VariableFiles, Variables},
};

/// The size of the largest Compose file or file of variables, in bytes.
const MAX_FILE_BYTES: usize = 4 << 20;
/// The number of such files in a project.
const MAX_FILES: usize = 2000;
/// The memory that all steps together may allocate, in bytes. Aliases, variables and `extends` multiply their input.
const MAX_BYTES: usize = 64 << 20;
/// The number of warnings that are kept.
const MAX_WARNINGS: usize = 1000;

/// The surroundings of one Compose file.
#[derive(Clone)]
pub(crate) struct Scope<'a> {
    /// The directory at which relative paths start.
    pub directory: PathBuf,
    pub variables: &'a Variables,
}

impl Scope<'_> {
    /// Returns the absolute form of a path of the user's machine.
    pub(crate) fn resolve(&self, path: &str) -> PathBuf {
        let in_home = path.strip_prefix('~').zip(self.variables.get("HOME"));
        match in_home {
            Some((rest, home)) => files::join(Path::new(home), rest.trim_start_matches('/')),
            None => files::join(&self.directory, path),
        }
    }
}

pub(crate) struct Context<'a> {
    pub files: &'a dyn Files,
    /// The user's working directory. Messages name files relative to it.
    directory: &'a Path,
    pub warnings: BTreeSet<Problem>,
    /// The variables from files whose own values use unset variables.
    pub incomplete: BTreeMap<String, Arc<Expanded>>,
    /// The variables that the cluster has for the files of the project.
    pub stored: VariableFiles,
    pub precedence: Precedence,
    /// The variables that the same files have on this machine.
    pub local: VariableFiles,
    /// The directory to which the paths of those files are relative.
    pub project_directory: PathBuf,
    /// The texts of the Compose files.
    pub texts: Vec<String>,
    bytes: usize,
    reads: usize,
}

impl<'a> Context<'a> {
    pub(crate) fn new(files: &'a dyn Files, directory: &'a Path) -> Self {
        Self {
            files,
            directory,
            warnings: BTreeSet::new(),
            incomplete: BTreeMap::new(),
            stored: VariableFiles::new(),
            precedence: Precedence::default(),
            local: VariableFiles::new(),
            project_directory: directory.to_owned(),
            texts: Vec::new(),
            bytes: 0,
            reads: 0,
        }
    }

    pub(crate) fn warn(&mut self, warning: Problem) {
        if self.warnings.len() < MAX_WARNINGS {
            self.warnings.insert(warning);
        }
    }

    /// Returns the gaps in this value of a variable.
    pub(crate) fn gaps_in(&self, name: &str, value: &str) -> Option<Arc<Expanded>> {
        self.incomplete
            .get(name)
            .filter(|found| found.text == value)
            .cloned()
    }

    /// Counts memory before it is allocated.
    pub(crate) fn spend(&mut self, bytes: usize, place: &Place) -> Result<()> {
        self.bytes = self.bytes.saturating_add(bytes);
        match self.bytes <= MAX_BYTES {
            true => Ok(()),
            false => Err(place.problem(format!(
                "the project expands to more than {} MiB here; look for aliases, variables or `extends` that repeat each other",
                MAX_BYTES >> 20
            ))),
        }
    }

    /// Returns the name of a file for people.
    pub(crate) fn name(&self, path: &Path) -> String {
        let relative = path.strip_prefix(self.directory).ok();
        match relative.unwrap_or(path).to_string_lossy() {
            name if name.is_empty() => ".".to_owned(),
            name => name.into_owned(),
        }
    }

    /// Returns the path under which the cluster stores the variables of a file.
    pub(crate) fn stored_path(&self, path: &Path) -> String {
        match path == self.directory.join(DOTENV) {
            true => DOTENV.to_owned(),
            false => files::relative(&self.project_directory, path)
                .to_string_lossy()
                .into_owned(),
        }
    }

    pub(crate) fn unreadable(&self, path: &Path, error: &io::Error, named_at: &Place) -> Problem {
        let name = self.name(path);
        named_at.problem(match error.kind() {
            io::ErrorKind::NotFound => format!("the file {name} does not exist"),
            _ => format!("cannot read {name}: {error}"),
        })
    }

    /// Reads a file of at most `limit` bytes.
    pub(crate) fn read(&mut self, path: &Path, limit: usize, named_at: &Place) -> Result<Vec<u8>> {
        self.reads += 1;
        if self.reads > MAX_FILES {
            let text = format!(
                "the project reads more than {MAX_FILES} files; split it into several stacks"
            );
            return Err(named_at.problem(text));
        }
        let data = self.files.read(path, limit + 1);
        let data = data.map_err(|error| self.unreadable(path, &error, named_at))?;
        if data.len() > limit {
            let name = self.name(path);
            return Err(named_at.problem(format!("{name} has more than {limit} bytes")));
        }
        self.spend(data.len(), named_at)?;
        Ok(data)
    }

    /// Reads a text file. Returns its place too.
    pub(crate) fn read_text(&mut self, path: &Path, named_at: &Place) -> Result<(String, Place)> {
        let data = self.read(path, MAX_FILE_BYTES, named_at)?;
        let file = self.name(path).into();
        let place = Place { file, line: 0 };
        match files::decode(&data) {
            Ok(text) => Ok((text, place)),
            Err(line) => Err(place
                .at(line)
                .problem("this is not UTF-8; save the file in that encoding")),
        }
    }

    pub(crate) fn exists(&self, path: &Path) -> bool {
        let entry = self.files.entry(path, true);
        !entry.is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
    }
}
