//! A Compose project: its files, its name and its tree.

use std::path::{Path, PathBuf};

use skep_model::validate;

use crate::{
    Variables,
    complete::{self, Omission},
    context::{Context, Scope},
    dotenv::{self, Layer},
    files::{self, Files},
    json, load,
    problem::{Place, Problem, Result},
    stored::{self, Confidential, Difference, Precedence, VariableFiles},
    tree::Node,
    variables::expand,
};

/// The files that are looked for, in this order. Each can have a file `….override.…` beside it.
const DEFAULT_FILES: [&str; 4] = [
    "compose.yaml",
    "compose.yml",
    "docker-compose.yml",
    "docker-compose.yaml",
];

/// The variable with the name of the stack.
pub const PROJECT_NAME: &str = "COMPOSE_PROJECT_NAME";

/// The user's choices. The `COMPOSE_…` variables apply to those that are empty.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The absolute path of the working directory.
    pub directory: PathBuf,
    /// The path by which the user has entered that directory, if it has a symbolic link.
    pub linked_directory: Option<PathBuf>,
    /// The variables of the shell.
    pub variables: Variables,
    /// The Compose files. Later ones change earlier ones.
    pub files: Vec<PathBuf>,
    /// The files that replace `.env`.
    pub env_files: Vec<PathBuf>,
    /// The name of the stack.
    pub name: Option<String>,
    /// The active profiles. `*` stands for all.
    pub profiles: Vec<String>,
    /// The variables that the cluster stores. They win over those of their files, but not over the shell or `env_files`.
    pub stored: VariableFiles,
    /// Changes that order.
    pub precedence: Precedence,
}

/// The files of an application, merged and checked.
#[derive(Debug)]
pub struct Project {
    /// The name of the stack.
    pub name: String,
    /// The names of the Compose files, for people.
    pub files: Vec<String>,
    /// The services whose profiles are not active.
    pub inactive: Vec<String>,
    /// The probable mistakes that do not stop the loading.
    pub warnings: Vec<Problem>,
    /// The files of variables that may provide more on another machine.
    pub omissions: Vec<Omission>,
    /// The variables that `.env` and each `env_file` have on this machine. A missing file has none.
    pub variable_files: VariableFiles,
    /// Whether the cluster stores any variable for it.
    pub has_stored_variables: bool,
    /// The stored variables that have other values on this machine.
    pub differences: Vec<Difference>,
    /// The stored values that no output may contain.
    pub confidential: Confidential,
    /// The permissions that uploaded files lose. They have them only because the project was checked out without a umask.
    pub umask: u32,
    pub(crate) tree: Node,
    pub(crate) variables: Variables,
    pub(crate) working_directory: PathBuf,
    pub(crate) linked_directory: Option<PathBuf>,
    /// The directory at which relative paths start.
    pub directory: PathBuf,
}

/// The identity of a project.
#[derive(Debug)]
pub struct Location {
    /// The name of the stack.
    pub name: String,
    /// The directory at which relative paths start.
    pub directory: PathBuf,
}

/// The files of a project, before their variables are replaced.
struct Opened {
    name: String,
    paths: Vec<PathBuf>,
    documents: Vec<Node>,
    directory: PathBuf,
    variables: Variables,
}

impl Opened {
    fn new(options: &Options, context: &mut Context<'_>) -> Result<Self> {
        let nowhere = Place::default();
        let absolute = |paths: &[PathBuf]| -> Vec<_> {
            paths
                .iter()
                .map(|it| files::join(&options.directory, it))
                .collect()
        };
        let mut env_files = absolute(&options.env_files);
        if let Some(list) = options
            .variables
            .get("COMPOSE_ENV_FILES")
            .filter(|_| env_files.is_empty())
        {
            env_files = absolute(&Vec::from_iter(
                list.split(',')
                    .filter(|path| !path.is_empty())
                    .map(PathBuf::from),
            ));
        }
        let mut paths = absolute(&options.files);
        if paths.is_empty() {
            let variables = load::variables(
                &options.variables,
                &env_files,
                Layer::Plain,
                &options.directory,
                &nowhere,
                context,
            )?;
            paths = match variables.get("COMPOSE_FILE").filter(|it| !it.is_empty()) {
                Some(list) => absolute(&list.split(':').map(PathBuf::from).collect::<Vec<_>>()),
                None => default_files(options, context)?,
            };
        }
        // A pipe has no directory of its own.
        let first = paths.first().filter(|it| !it.starts_with("/dev"));
        let directory = first.map_or_else(|| options.directory.clone(), |it| files::join(it, ".."));
        context.project_directory.clone_from(&directory);
        let mut variables = load::variables(
            &options.variables,
            &env_files,
            Layer::Plain,
            &directory,
            &nowhere,
            context,
        )?;
        if options.files.is_empty() && directory != options.directory {
            // `.env` of the working directory has named these files, so it applies too.
            variables.extend(load::variables(
                &options.variables,
                &env_files,
                Layer::Plain,
                &options.directory,
                &nowhere,
                context,
            )?);
        }
        let documents = load::parse(&paths, &nowhere, context)?;
        let name = match (
            &options.name,
            variables.get(PROJECT_NAME),
            documents.iter().rev().find_map(|it| it.get("name")),
        ) {
            (Some(name), ..) => name.clone(),
            (_, Some(name), _) if !name.is_empty() => name.clone(),
            (.., Some(name)) => simplified(
                &expand(
                    name.as_str().unwrap_or_default(),
                    &[&variables],
                    &name.place,
                    context,
                )?
                .text,
            ),
            _ => simplified(&directory.file_name().unwrap_or_default().to_string_lossy()),
        };
        if validate::name::dns(&name).is_err() {
            let text = format!(
                "{name:?} cannot be the name of a stack; choose a name with letters, digits, `-` and `_`, and pass \
                 it to --name"
            );
            return Err(nowhere.problem(text));
        }
        Ok(Self {
            name,
            paths,
            documents,
            directory,
            variables,
        })
    }
}

impl Project {
    /// Returns the name and the directory of a project, even if its services have mistakes.
    ///
    /// # Errors
    /// Fails if there is no Compose file, or it is no YAML.
    pub fn locate(options: &Options, files: &dyn Files) -> Result<Location> {
        let context = &mut Context::new(files, &options.directory);
        context.stored.clone_from(&options.stored);
        let Opened {
            name, directory, ..
        } = Opened::new(options, context)?;
        Ok(Location { name, directory })
    }

    /// Reads a project.
    ///
    /// # Errors
    /// Returns the first mistake.
    pub fn load(options: &Options, files: &dyn Files) -> Result<Self> {
        let context = &mut Context::new(files, &options.directory);
        (context.stored, context.precedence) = (options.stored.clone(), options.precedence);
        Self::read(options, context).map_err(|problem| Problem {
            text: Confidential::new(&options.stored, &context.texts).hide(&problem.text),
            ..problem
        })
    }

    fn read(options: &Options, context: &mut Context<'_>) -> Result<Self> {
        let Opened {
            name,
            paths,
            documents,
            directory,
            mut variables,
        } = Opened::new(options, context)?;
        variables.insert(PROJECT_NAME.to_owned(), name.clone());
        let scope = Scope {
            directory,
            variables: &variables,
        };
        let mut tree = load::combine(documents, &scope, &paths, context)?;
        let profiles: Vec<_> = match variables.get("COMPOSE_PROFILES") {
            Some(list) if options.profiles.is_empty() => list.split(',').map(str::trim).collect(),
            _ => options.profiles.iter().map(String::as_str).collect(),
        };
        let mut omissions = Vec::new();
        let inactive =
            complete::complete(&mut tree, &name, &profiles, &scope, &mut omissions, context)?;
        context.texts.push(name.clone());
        Ok(Self {
            name,
            has_stored_variables: !options.stored.is_empty(),
            differences: stored::differences(
                &options.stored,
                &context.local,
                &options.variables,
                &variables,
            ),
            confidential: Confidential::new(&options.stored, &context.texts),
            variable_files: std::mem::take(&mut context.local),
            files: paths.iter().map(|it| context.name(it)).collect(),
            umask: match paths.first().map(|path| context.files.entry(path, true)) {
                Some(Ok(files::Entry::File(mode))) if mode & 0o777 == 0o666 => 0o022,
                _ => 0,
            },
            inactive,
            omissions,
            warnings: std::mem::take(&mut context.warnings).into_iter().collect(),
            tree,
            directory: scope.directory,
            working_directory: options.directory.clone(),
            linked_directory: options.linked_directory.clone(),
            variables,
        })
    }

    /// Reads a file of variables that need not belong to a project.
    ///
    /// # Errors
    /// Returns the first mistake.
    pub fn read_variables(path: &Path, options: &Options, files: &dyn Files) -> Result<Variables> {
        let (path, mut found) = (files::join(&options.directory, path), Variables::new());
        let source = dotenv::Source {
            path: &path,
            named_at: &Place::default(),
            is_raw: false,
            layer: Layer::Plain,
        };
        dotenv::read(
            &source,
            &[&options.variables],
            &mut found,
            &mut Context::new(files, &options.directory),
        )?;
        Ok(found)
    }

    /// Returns the path of a file relative to the project directory. `path` is absolute, or relative to the working directory.
    pub fn relative(&self, path: &Path) -> PathBuf {
        files::relative(&self.directory, &files::join(&self.working_directory, path))
    }

    /// Returns the absolute paths of the files from which secrets come.
    pub fn secret_files(&self) -> impl Iterator<Item = &Path> {
        let files = self
            .tree
            .entries("secrets")
            .map(|(_, secret)| secret.text("file"));
        files.filter(|file| !file.is_empty()).map(Path::new)
    }

    /// Returns the project as one Compose file, in the form of `docker compose config --format json`.
    pub fn to_json(&self) -> serde_json::Value {
        json::project(&self.tree)
    }

    /// Returns the project as one Compose file.
    pub fn to_yaml(&self) -> String {
        json::yaml(&self.to_json())
    }
}

fn default_files(options: &Options, context: &Context<'_>) -> Result<Vec<PathBuf>> {
    let find = |names: &[String]| {
        names
            .iter()
            .map(|it| options.directory.join(it))
            .find(|it| context.exists(it))
    };
    let Some(main) = find(&DEFAULT_FILES.map(String::from)) else {
        let text =
            "this directory has no compose.yaml or docker-compose.yml; name the file with -f";
        return Err(Place::default().problem(text));
    };
    let changes = find(&DEFAULT_FILES.map(|it| it.replace('.', ".override.")));
    Ok([main].into_iter().chain(changes).collect())
}

/// Returns the characters of `name` that Compose keeps in the name of a project.
fn simplified(name: &str) -> String {
    let mut name = name.to_ascii_lowercase();
    name.retain(|it| it.is_ascii_alphanumeric() || "-_".contains(it));
    name.trim_matches(['-', '_']).to_owned()
}
