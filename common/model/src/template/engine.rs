//! Expands a template with limits on its work and its output. Users write templates, and managers expand each of them.

use std::fmt;

use gotmpl::{
    FuncMap, MissingKey, Template, TemplateError, Value,
    parse::{Expr, ListNode, Node, Parser, PipeNode},
};

use super::{Error, bytes};

/// The largest result of an expansion in bytes.
const MAX_EXPANDED: usize = 4 << 20;
/// The budget for loops. Each iteration costs the length of the template in bytes, because a longer template can do
/// more work per iteration.
const MAX_WORK: usize = 100_000_000;
/// The number of iterations that every template can use.
const MIN_STEPS: usize = 1000;
/// The name of the template in the engine. No template can call it.
const NAME: &str = "expansion";
/// The built-in functions of the template engine that need no further limits.
const BUILT_IN: [&str; 11] = [
    "and", "call", "eq", "ge", "gt", "le", "len", "lt", "ne", "not", "or",
];

/// Expands `data`. `context` is the value of `.` in the template.
pub(super) fn expand(data: &[u8], context: &Value, functions: FuncMap) -> Result<Vec<u8>, Error> {
    let text = bytes::to_text(data);
    let tree = parse(&text, &functions)?;
    let steps = (MAX_WORK / text.len().max(1)).max(MIN_STEPS);
    let template = Template::new("")
        .missing_key(MissingKey::Error)
        .max_range_iters(steps as u64)
        .funcs(functions)
        .add_parse_tree(NAME, tree);
    let mut output = Output(String::new());
    template
        .execute_template_fmt(&mut output, NAME, context)
        .map_err(explain)?;
    Ok(bytes::from_text(&output.0))
}

/// Parses a template that can use these functions.
pub(super) fn parse(text: &str, functions: &FuncMap) -> Result<ListNode, Error> {
    // The parser accepts a missing `{{end}}`, and ignores everything after an extra one. To detect both errors, append
    // a marker and check that the parsed tree ends with it.
    let marked = format!("{text}{}", bytes::UNUSED);
    let parser = Parser::new(&marked, "{{", "}}").map_err(explain)?;
    let (mut tree, defined) = parser.parse().map_err(explain)?;
    if !defined.is_empty() {
        return Err(calls());
    }
    let Some(Node::Text(last)) = tree.nodes.last_mut() else {
        return Err(unbalanced());
    };
    let end = last.text.strip_suffix(bytes::UNUSED);
    last.text = end.ok_or_else(unbalanced)?.into();
    check(&tree, functions)?;
    Ok(tree)
}

fn unbalanced() -> Error {
    Error("template: each if, range and with needs one {{end}}".to_owned())
}

fn calls() -> Error {
    Error("template: define, template and block are not supported".to_owned())
}

/// Refuses calls of other templates and of unknown functions, even in parts that are not executed. Go reports unknown
/// functions in its parser.
fn check(list: &ListNode, functions: &FuncMap) -> Result<(), Error> {
    for node in &list.nodes {
        match node {
            Node::Text(_) | Node::Break(_) | Node::Continue(_) => {}
            Node::List(list) => check(list, functions)?,
            Node::Action(action) => check_pipe(&action.pipe, functions)?,
            Node::If(branch) | Node::Range(branch) | Node::With(branch) => {
                check_pipe(&branch.pipe, functions)?;
                check(&branch.body, functions)?;
                if let Some(body) = &branch.else_body {
                    check(body, functions)?;
                }
            }
            Node::Template(_) | Node::Define(_) => return Err(calls()),
        }
    }
    Ok(())
}

fn check_pipe(pipe: &PipeNode, functions: &FuncMap) -> Result<(), Error> {
    let mut words = pipe.commands.iter().flat_map(|command| &command.args);
    words.try_for_each(|word| check_word(word, functions))
}

fn check_word(word: &Expr, functions: &FuncMap) -> Result<(), Error> {
    match word {
        Expr::Pipe(_, pipe) => check_pipe(pipe, functions),
        Expr::Chain(_, word, _) => check_word(word, functions),
        Expr::Identifier(_, name)
            if !functions.contains_key(name.as_str()) && !BUILT_IN.contains(&name.as_str()) =>
        {
            Err(Error(format!(
                "template: function {:?} not defined",
                name.as_str()
            )))
        }
        _ => Ok(()),
    }
}

struct Output(String);

impl fmt::Write for Output {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        if self.0.len() + text.len() > MAX_EXPANDED {
            return Err(fmt::Error);
        }
        self.0.push_str(text);
        Ok(())
    }
}

/// Converts an error. Uses Docker's message where Docker has an equivalent error.
fn explain(error: TemplateError) -> Error {
    Error(match error {
        TemplateError::MissingKey { key } => format!(
            "template: can't evaluate field {key}: there is no such field or label; write \
             {{{{\"{{{{\"}}}} for literal braces"
        ),
        TemplateError::Write => {
            format!("template: it expands to more than {MAX_EXPANDED} bytes")
        }
        error => {
            let text = error.to_string();
            if text.starts_with("template:") {
                text
            } else {
                format!("template: {text}")
            }
        }
    })
}
