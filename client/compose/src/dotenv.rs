//! Reads files of variables: `.env`, `env_file` and `label_file`.

use std::path::Path;

use crate::{
    Variables,
    context::Context,
    expanded::Expanded,
    problem::{Place, Result},
    stored::Precedence,
    tree::NODE_BYTES,
    variables::expand,
};

/// A file of variables.
pub(crate) struct Source<'a> {
    pub path: &'a Path,
    pub named_at: &'a Place,
    /// Whether quotes and dollar signs are part of the values, as for `docker run --env-file`.
    pub is_raw: bool,
    pub layer: Layer,
}

/// The relation of a file to the variables of the cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Layer {
    /// The cluster can store variables in its place.
    Storable,
    /// Only its own content counts.
    Plain,
}

/// Adds the variables of a file to `found`. A value can use those of `outer`, and else earlier ones.
///
/// Returns the names that have no value, neither in the file nor in `outer`.
pub(crate) fn read(
    source: &Source<'_>,
    outer: &[&Variables],
    found: &mut Variables,
    context: &mut Context<'_>,
) -> Result<Vec<String>> {
    let (mut unset, mut stored) = (Vec::new(), Variables::new());
    let path = (source.layer == Layer::Storable).then(|| context.stored_path(source.path));
    if let Some(path) = &path {
        stored = context.stored.get(path).cloned().unwrap_or_default();
        let sizes = stored.iter().map(|(name, value)| name.len() + value.len());
        context.spend(sizes.sum(), source.named_at)?;
        found.extend(stored.clone());
        context.local.entry(path.clone()).or_default();
        if (!stored.is_empty() || context.precedence == Precedence::Files)
            && !context.exists(source.path)
        {
            return Ok(unset);
        }
    }
    let (text, file) = context.read_text(source.path, source.named_at)?;
    let (mut rest, mut place) = (text.as_str(), file.at(1));
    while !rest.is_empty() {
        let (line, mut next) = rest.split_once('\n').unwrap_or((rest, ""));
        let statement = line.trim_start();
        let exported = statement
            .strip_prefix("export")
            .filter(|it| it.starts_with([' ', '\t']));
        let statement = exported.unwrap_or(statement);
        if !statement.is_empty() && !statement.starts_with('#') {
            let (name, value) =
                statement.split_at(statement.find(['=', ':']).unwrap_or(statement.len()));
            let name = name.trim();
            if name.is_empty()
                || !name
                    .chars()
                    .all(|it| it.is_alphanumeric() || "_.-[]".contains(it))
            {
                // The line is not repeated, because it may be a part of a password.
                return Err(place
                    .problem("expected NAME=VALUE; a name has no spaces or special characters"));
            }
            let (sources, has_value) = ([outer, &[found]].concat(), !value.is_empty());
            let value = match value.get(1..) {
                None => outer
                    .iter()
                    .find_map(|it| it.get(name))
                    .map(|value| Expanded::plain(value)),
                Some(value) if source.is_raw => Some(Expanded::plain(value)),
                Some(value) if value.trim_start().starts_with(['"', '\'']) => {
                    let start = &rest[line.len() - value.trim_start().len()..];
                    let unclosed =
                        || place.problem(format!("the value of {name} has no closing quote"));
                    let (value, after) = quoted(start).ok_or_else(unclosed)?;
                    next = after;
                    Some(match start.starts_with('"') {
                        true => expand(&value, &sources, &place, context)?,
                        false => Expanded::plain(&value),
                    })
                }
                Some(value) => {
                    let value = value.trim_start();
                    let value = value.split_once(" #").map_or(value, |it| it.0);
                    Some(expand(value.trim_end(), &sources, &place, context)?)
                }
            };
            match value {
                Some(value) => {
                    let local = path.as_ref().and_then(|path| context.local.get_mut(path));
                    // A name alone passes on a variable of the shell, which does not belong to the file.
                    if let Some(local) = local.filter(|_| has_value) {
                        local.insert(name.to_owned(), value.text.clone());
                    }
                    if context.precedence == Precedence::Files || !stored.contains_key(name) {
                        context
                            .incomplete
                            .extend(value.if_incomplete().map(|gaps| (name.to_owned(), gaps)));
                        found.insert(name.to_owned(), value.text);
                    }
                }
                None if stored.contains_key(name) => {}
                None => {
                    context.spend(NODE_BYTES, &place)?;
                    unset.push(name.to_owned());
                }
            }
        }
        place.line += rest[..rest.len() - next.len()].matches('\n').count();
        rest = next;
    }
    Ok(unset)
}

/// Returns the value in the quotes at the start of `text`, and what follows it.
fn quoted(text: &str) -> Option<(String, &str)> {
    let mut chars = text.chars();
    let (quote, mut value) = (chars.next()?, String::new());
    loop {
        match chars.next()? {
            end if end == quote => return Some((value, chars.as_str())),
            '\\' => match (quote, chars.next()?) {
                (_, escaped) if escaped == quote => value.push(quote),
                ('"', 'n') => value.push('\n'),
                ('"', 'r') => value.push('\r'),
                ('"', 't') => value.push('\t'),
                ('"', '\\') => value.push('\\'),
                ('"', '$') => value.push_str("$$"),
                (_, other) => value.extend(['\\', other]),
            },
            other => value.push(other),
        }
    }
}
