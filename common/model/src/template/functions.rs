//! The template functions that return text.
//!
//! The template engine has most of them built in. These versions also count the bytes that they return, and fail above
//! a limit. Without a limit, a template could double a text in a loop, or repeat a long text with a short format.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use gotmpl::{FuncMap, Result, Template, TemplateError, Value, ValueFunc};

use super::{Payload, bytes};

/// The number of bytes that all functions of one expansion can return.
const MAX_MADE: usize = 64 << 20;
/// The maximum factor by which quoting or escaping can lengthen a text.
const MAX_ESCAPED: usize = 6;
/// The largest width in a format that the engine accepts.
const MAX_WIDTH: usize = 65_535;

type Function = fn(&[Value]) -> Result<String>;

/// The number of bytes that the functions of one expansion can still return.
struct Budget(AtomicUsize);

impl Budget {
    fn take(&self, bytes: usize) -> Result<()> {
        let take = |left: usize| left.checked_sub(bytes);
        match self.0.try_update(Relaxed, Relaxed, take) {
            Ok(_) => Ok(()),
            Err(_) => Err(failed(format!("functions make more than {MAX_MADE} bytes"))),
        }
    }
}

fn failed(why: impl Into<String>) -> TemplateError {
    TemplateError::Exec(why.into())
}

/// Returns the functions for all templates.
pub(super) fn of_task() -> FuncMap {
    let budget = Arc::new(Budget(AtomicUsize::new(MAX_MADE)));
    let all: [(&str, Function); 8] = [
        ("print", |values| Ok(print(values))),
        ("println", |values| Ok(println(values))),
        ("printf", printf),
        ("join", join),
        ("html", |values| Ok(gotmpl::html_escape(&one(values)?))),
        ("js", |values| Ok(gotmpl::js_escape(&one(values)?))),
        ("urlquery", |values| Ok(gotmpl::url_encode(&one(values)?))),
        ("slice", slice),
    ];
    let mut functions = FuncMap::new();
    for (name, function) in all {
        let budget = Arc::clone(&budget);
        let charged = move |values: &[Value]| {
            budget.take(most(values))?;
            Ok(Value::String(function(values)?.into()))
        };
        functions.insert(name.to_owned(), Arc::new(charged));
    }
    functions.insert("index".to_owned(), Arc::new(index));
    functions
}

/// Returns the functions for secrets and configs. `environment` is that of the task, as `NAME=VALUE`.
pub(super) fn of_payload(environment: Vec<String>, payload: Arc<dyn Payload>) -> FuncMap {
    let mut functions = of_task();
    let budget = Arc::new(Budget(AtomicUsize::new(MAX_MADE)));
    let secrets = Arc::clone(&payload);
    let secret = getter("secret", &budget, move |target| secrets.secret(target));
    let config = getter("config", &budget, move |target| payload.config(target));
    let env = getter("env", &budget, move |name| {
        let mut variables = environment.iter().filter_map(|it| it.split_once('='));
        let found = variables.find(|(key, _)| *key == name);
        // As on Docker engines, a variable that is not set is empty.
        Some(found.map_or_else(Vec::new, |(_, value)| value.as_bytes().to_vec()))
    });
    functions.extend([secret, config, env]);
    functions
}

/// Returns a function that calls `get` with a name.
fn getter(
    what: &'static str,
    budget: &Arc<Budget>,
    get: impl Fn(&str) -> Option<Vec<u8>> + Send + Sync + 'static,
) -> (String, ValueFunc) {
    let budget = Arc::clone(budget);
    let function = move |values: &[Value]| {
        let name = one(values)?;
        let data = get(&name)
            .ok_or_else(|| failed(format!("the task has no {what} with target {name:?}")))?;
        budget.take(data.len())?;
        Ok(Value::String(bytes::to_text(&data).into()))
    };
    (what.to_owned(), Arc::new(function))
}

/// Returns an upper bound for the size of a function's result, in bytes.
fn most(values: &[Value]) -> usize {
    let lengths = values.iter().map(length);
    let longest = lengths.clone().max().unwrap_or_default();
    // A format can contain the same value many times, each time with a width.
    let format = values.first().and_then(Value::as_str).unwrap_or_default();
    let fields = format.matches('%').count();
    let widths = match format.contains(|char: char| char == '*' || char.is_ascii_digit()) {
        true => MAX_WIDTH,
        false => 0,
    };
    let repeated = fields.saturating_mul(longest.saturating_mul(MAX_ESCAPED) + widths);
    lengths
        .fold(repeated, |sum, length| sum.saturating_add(length))
        .saturating_mul(MAX_ESCAPED)
}

/// Returns an upper bound for the length of a value as text, in bytes.
fn length(value: &Value) -> usize {
    match value {
        Value::String(text) => text.len() + 1,
        Value::List(values) => values.iter().map(length).sum(),
        Value::Map(values) => values
            .iter()
            .map(|(key, it)| key.len() + 2 + length(it))
            .sum(),
        // Numbers and booleans.
        _ => 32,
    }
}

fn one(values: &[Value]) -> Result<String> {
    match values {
        [value] => Ok(shown(value)),
        _ => Err(failed("the function takes one argument")),
    }
}

fn shown(value: &Value) -> String {
    match value {
        Value::Nil => "<no value>".to_owned(),
        value => value.to_string(),
    }
}

/// Formats values like Go's `fmt.Sprint`, with a space between two values if neither is a string.
fn print(values: &[Value]) -> String {
    let mut text = String::new();
    let mut after_text = true;
    for value in values {
        let is_text = matches!(value, Value::String(_));
        if !after_text && !is_text {
            text.push(' ');
        }
        text += &value.to_string();
        after_text = is_text;
    }
    text
}

fn println(values: &[Value]) -> String {
    let values: Vec<_> = values.iter().map(Value::to_string).collect();
    values.join(" ") + "\n"
}

/// The engine does not export its `printf`, so this is a template that calls it.
fn printf(values: &[Value]) -> Result<String> {
    let names = (0..values.len()).map(|number| format!("v{number}"));
    let fields = names.clone().zip(values.iter().cloned());
    let fields = fields.map(|(name, value)| (name.into(), value)).collect();
    let names: Vec<_> = names.map(|name| format!(" .{name}")).collect();
    let template = Template::new("printf").parse(&format!("{{{{printf{}}}}}", names.concat()))?;
    template.execute_to_string(&Value::Map(Arc::new(fields)))
}

/// Joins texts. The first value is the separator. This function comes from SwarmKit.
fn join(values: &[Value]) -> Result<String> {
    let texts: Option<Vec<_>> = values.iter().map(Value::as_str).collect();
    match texts.as_deref() {
        Some([separator, texts @ ..]) => Ok(texts.join(separator)),
        _ => Err(failed("join takes a separator and the strings to join")),
    }
}

fn slice(values: &[Value]) -> Result<String> {
    let bounds: Option<Vec<_>> = values.iter().skip(1).map(Value::as_int).collect();
    let part = match (values.first(), bounds.as_deref()) {
        (Some(text @ Value::String(_)), Some([])) => text.slice(None, None)?,
        (Some(text @ Value::String(_)), Some([from])) => text.slice(Some(*from), None)?,
        (Some(text @ Value::String(_)), Some([from, to])) => text.slice(Some(*from), Some(*to))?,
        _ => {
            return Err(failed(
                "slice takes a string, a start index and an end index",
            ));
        }
    };
    Ok(part.to_string())
}

/// Returns the element of a map or list. A missing label is an empty string, as in Go. The engine would show `<no
/// value>`.
fn index(values: &[Value]) -> Result<Value> {
    let Some((first, keys)) = values.split_first() else {
        return Err(failed("index takes a value and a key"));
    };
    let found = keys
        .iter()
        .try_fold(first.clone(), |value, key| value.index(key))?;
    Ok(match found {
        Value::Nil => Value::String("".into()),
        found => found,
    })
}
