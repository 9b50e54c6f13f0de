//! Reads the files of a project into one tree, following `include` and `extends`.

use std::{
    collections::HashMap,
    path::{Path, PathBuf},
    rc::Rc,
};

use skep_model::variables::DOTENV;

use crate::{
    Variables,
    context::{Context, Scope},
    dotenv::{self, Layer},
    files,
    merge::{merge, settle},
    problem::{Place, Result, did_you_mean},
    schema::{PROJECT, SERVICE},
    tree::{Node, Value},
    variables::interpolate,
    yaml,
};

/// The length of a chain of `include` or `extends`.
const MAX_CHAIN: usize = 32;

/// Returns the documents of the files, as they were written.
pub(crate) fn parse(
    paths: &[PathBuf],
    named_at: &Place,
    context: &mut Context<'_>,
) -> Result<Vec<Node>> {
    let mut documents = Vec::new();
    for path in paths {
        let (text, file) = context.read_text(path, named_at)?;
        let found = yaml::parse(&text, &file, context)?;
        if found.is_empty() {
            return Err(file.problem("the file is empty"));
        }
        if let Some(wrong) = found.iter().find(|it| it.as_map().is_none()) {
            return Err(wrong.problem(
                "this is not a Compose file, which begins with a key such as `services:`",
            ));
        }
        documents.extend(found);
        context.texts.push(text);
    }
    Ok(documents)
}

/// Returns `outer` with the variables of `env_files`, or else with those of `.env` in `directory`. `outer` wins.
/// `layer` is that of `env_files`. Plain ones add to the stored variables of `.env`.
pub(crate) fn variables(
    outer: &Variables,
    env_files: &[PathBuf],
    layer: Layer,
    directory: &Path,
    named_at: &Place,
    context: &mut Context<'_>,
) -> Result<Variables> {
    let default = directory.join(DOTENV);
    // A virtual environment of Python can have this name too.
    let is_file = matches!(
        context.files.entry(&default, true),
        Ok(files::Entry::File(_) | files::Entry::Other)
    );
    let stored = context.stored.get(&context.stored_path(&default));
    let mut found = stored
        .filter(|_| env_files.is_empty() || layer == Layer::Plain)
        .cloned()
        .unwrap_or_default();
    let named = env_files.iter().map(|path| (path, layer));
    for (path, layer) in
        named.chain((env_files.is_empty() && is_file).then_some((&default, Layer::Storable)))
    {
        let source = dotenv::Source {
            path,
            named_at,
            is_raw: false,
            layer,
        };
        dotenv::read(&source, &[outer], &mut found, context)?;
    }
    context.spend(
        outer
            .iter()
            .map(|(name, value)| name.len() + value.len())
            .sum(),
        named_at,
    )?;
    found.extend(outer.clone());
    Ok(found)
}

/// Merges documents. `including` has the files that have led to them.
pub(crate) fn combine(
    documents: Vec<Node>,
    scope: &Scope<'_>,
    including: &[PathBuf],
    context: &mut Context<'_>,
) -> Result<Node> {
    let mut project = Node::default();
    for document in documents {
        let mut document = shape(document, scope, context)?;
        let mut whole = Node::default();
        for entry in document.items("include") {
            merge(
                &mut whole,
                include(entry, scope, including, context)?,
                PROJECT,
            );
        }
        document.remove("include");
        merge(&mut whole, document, PROJECT);
        extend(&mut whole, scope, context)?;
        merge(&mut project, whole, PROJECT);
        settle(&mut project);
    }
    Ok(project)
}

fn shape(mut document: Node, scope: &Scope<'_>, context: &mut Context<'_>) -> Result<Node> {
    interpolate(&mut document, scope.variables, context)?;
    PROJECT.apply(document, "", scope, context)
}

fn include(
    entry: &Node,
    outer: &Scope<'_>,
    including: &[PathBuf],
    context: &mut Context<'_>,
) -> Result<Node> {
    let paths = |key| -> Vec<PathBuf> {
        entry
            .items(key)
            .iter()
            .filter_map(Node::as_str)
            .map(PathBuf::from)
            .collect()
    };
    let files = paths("path");
    let first = files
        .first()
        .ok_or_else(|| entry.problem("an `include` needs a `path`"))?;
    if including.contains(first) || including.len() > MAX_CHAIN {
        let name = context.name(first);
        return Err(entry.problem(format!(
            "{name} includes itself; remove one `include` of this cycle"
        )));
    }
    let directory = match entry.text("project_directory") {
        "" => files::join(first, ".."),
        path => path.into(),
    };
    let variables = &variables(
        outer.variables,
        &paths("env_file"),
        Layer::Storable,
        &directory,
        &entry.place,
        context,
    )?;
    let documents = parse(&files, &entry.place, context)?;
    let scope = Scope {
        directory,
        variables,
    };
    let mut project = combine(documents, &scope, &[including, &files].concat(), context)?;
    project.remove("name");
    Ok(project)
}

/// Replaces each `extends` of a document with the service that it names.
fn extend(document: &mut Node, scope: &Scope<'_>, context: &mut Context<'_>) -> Result<()> {
    let mut others = HashMap::new();
    let mut extended = HashMap::new();
    for (name, service) in document.entries("services") {
        if service.get("extends").is_some() {
            extended.insert(
                name.clone(),
                extended_service(service, document, &mut others, scope, context)?,
            );
        }
    }
    for (name, service) in document.entries_mut("services") {
        if let Some(whole) = extended.remove(name) {
            service.value = whole.value;
        }
    }
    Ok(())
}

/// Follows the chain of `extends` of one service. `others` keeps the files that were read.
fn extended_service(
    service: &Node,
    document: &Node,
    others: &mut HashMap<String, Rc<Node>>,
    scope: &Scope<'_>,
    context: &mut Context<'_>,
) -> Result<Node> {
    let (mut chain, mut other) = (Vec::new(), None::<Rc<Node>>);
    let mut service = service.clone();
    while let Some(extends) = service.remove("extends").filter(|it| !it.is_null()) {
        let (name, file) = (extends.text("service"), extends.text("file"));
        if chain.len() >= MAX_CHAIN {
            return Err(extends.problem(format!(
                "`{name}` extends itself; remove one `extends` of this cycle"
            )));
        }
        if !file.is_empty() {
            if !others.contains_key(file) {
                let directory = files::join(Path::new(file), "..");
                let scope = Scope {
                    directory,
                    ..*scope
                };
                let mut whole = Node::default();
                for document in parse(&[file.into()], &extends.place, context)? {
                    merge(&mut whole, shape(document, &scope, context)?, PROJECT);
                }
                others.insert(file.to_owned(), Rc::new(whole));
            }
            other = others.get(file).cloned();
        }
        let source = other.as_deref().unwrap_or(document);
        let Some(base) = source.get("services").and_then(|it| it.as_map()?.get(name)) else {
            let hint = did_you_mean(name, source.entries("services").map(|it| it.0.as_str()));
            return Err(extends.problem(format!("there is no service `{name}` to extend{hint}")));
        };
        context.spend(base.size().0, &extends.place)?;
        chain.push(service);
        service = base.clone();
    }
    if service.is_null() {
        service.value = Value::Map([].into());
    }
    for later in chain.into_iter().rev() {
        settle(&mut service);
        merge(&mut service, later, SERVICE);
    }
    Ok(service)
}
