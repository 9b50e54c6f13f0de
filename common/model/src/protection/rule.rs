//! Parses the rules of Traefik's routers, and writes them in the syntax of version 3.

use std::{fmt, net::IpAddr};

use crate::https::Domain;

/// The longest rule in bytes, and its deepest nesting.
const MAX_LENGTH: usize = 16_000;
const MAX_DEPTH: usize = 32;

/// A function in a rule. `Debug` gives the name that Traefik expects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Matcher {
    Host,
    HostRegexp,
    Path,
    PathPrefix,
    PathRegexp,
    Method,
    Header,
    HeaderRegexp,
    Query,
    QueryRegexp,
    ClientIP,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Rule {
    Call(Matcher, Vec<String>),
    Not(Box<Rule>),
    All(Vec<Rule>),
    Any(Vec<Rule>),
}

/// Whether a rule matches a request of which only a part is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Match {
    Never,
    Maybe,
    Always,
}

impl Rule {
    /// Returns `None` if the rule is not valid, or too large.
    pub fn parse(text: &str) -> Option<Self> {
        let mut parser = (text.len() <= MAX_LENGTH).then_some(Parser { rest: text })?;
        let rule = parser.expression(0)?;
        parser.rest.trim().is_empty().then_some(rule)
    }

    pub fn of_hosts<'a>(hosts: impl IntoIterator<Item = &'a Domain>) -> Self {
        let call = |host: &Domain| Self::Call(Matcher::Host, vec![host.to_string()]);
        Self::join(Self::Any, hosts.into_iter().map(call).collect())
    }

    fn join(operator: fn(Vec<Self>) -> Self, mut operands: Vec<Self>) -> Self {
        match operands.len() {
            1 => operands.remove(0),
            _ => operator(operands),
        }
    }

    /// Returns the arguments of these matchers, apart from negated ones.
    pub fn arguments(&self, wanted: &[Matcher]) -> Vec<&str> {
        match self {
            Self::Call(matcher, arguments) if wanted.contains(matcher) => vec![&arguments[0]],
            Self::Call(..) | Self::Not(_) => Vec::new(),
            Self::All(rules) | Self::Any(rules) => rules
                .iter()
                .flat_map(|rule| rule.arguments(wanted))
                .collect(),
        }
    }

    /// Replaces the calls of a matcher, apart from negated ones.
    pub fn replace(&self, old: Matcher, new: fn(&str) -> Self) -> Self {
        let each = |rules: &[Self]| Vec::from_iter(rules.iter().map(|rule| rule.replace(old, new)));
        match self {
            Self::Call(matcher, arguments) if *matcher == old => new(&arguments[0]),
            Self::Call(..) | Self::Not(_) => self.clone(),
            Self::All(rules) => Self::All(each(rules)),
            Self::Any(rules) => Self::Any(each(rules)),
        }
    }

    /// Returns a rule that matches a request if this rule matches it for some client address.
    pub fn for_any_client(&self) -> Self {
        self.assume_client_ip(true)
    }

    /// Replaces each `ClientIP` with a constant result, which flips under a negation.
    fn assume_client_ip(&self, is_match: bool) -> Self {
        let each = |rules: &[Self]| {
            Vec::from_iter(rules.iter().map(|rule| rule.assume_client_ip(is_match)))
        };
        let always = || Self::Call(Matcher::PathPrefix, vec!["/".to_owned()]);
        match self {
            Self::Call(Matcher::ClientIP, _) if is_match => always(),
            Self::Call(Matcher::ClientIP, _) => Self::Not(Box::new(always())),
            Self::Call(..) => self.clone(),
            Self::Not(rule) => Self::Not(Box::new(rule.assume_client_ip(!is_match))),
            Self::All(rules) => Self::All(each(rules)),
            Self::Any(rules) => Self::Any(each(rules)),
        }
    }

    pub fn matches(&self, host: &Domain, path: Option<&str>) -> Match {
        let known = |is_match| {
            if is_match {
                Match::Always
            } else {
                Match::Never
            }
        };
        let operand = |rule: &Self| rule.matches(host, path);
        match self {
            Self::Call(matcher, arguments) => match (matcher, &*arguments[0], path) {
                (Matcher::Host, name, _) => known(name == "*" || host.matches(name)),
                (Matcher::PathPrefix, "/", _) => Match::Always,
                (Matcher::PathPrefix, prefix, Some(path)) => known(path.starts_with(prefix)),
                (Matcher::Path, whole, Some(path)) => known(path == whole),
                _ => Match::Maybe,
            },
            Self::Not(rule) => match operand(rule) {
                Match::Maybe => Match::Maybe,
                certain => known(certain == Match::Never),
            },
            Self::All(rules) => rules.iter().map(operand).min().unwrap_or(Match::Always),
            Self::Any(rules) => rules.iter().map(operand).max().unwrap_or(Match::Never),
        }
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let texts = |rules: &[Self]| Vec::from_iter(rules.iter().map(Self::to_string));
        match self {
            Self::Call(matcher, arguments) => {
                write!(f, "{matcher:?}(`{}`)", arguments.join("`, `"))
            }
            Self::Not(rule) => write!(f, "!{rule}"),
            Self::All(rules) => write!(f, "({})", texts(rules).join(" && ")),
            Self::Any(rules) => write!(f, "({})", texts(rules).join(" || ")),
        }
    }
}

struct Parser<'a> {
    rest: &'a str,
}

impl Parser<'_> {
    fn take(&mut self, token: &str) -> Option<()> {
        self.rest = self.rest.trim_start().strip_prefix(token)?;
        Some(())
    }

    fn list<T>(
        &mut self,
        separator: &str,
        item: impl Fn(&mut Self) -> Option<T>,
    ) -> Option<Vec<T>> {
        let mut items = vec![item(self)?];
        while self.take(separator).is_some() {
            items.push(item(self)?);
        }
        Some(items)
    }

    fn expression(&mut self, depth: usize) -> Option<Rule> {
        let choices = self.list("||", |parser| {
            let terms = parser.list("&&", |parser| parser.term(depth))?;
            Some(Rule::join(Rule::All, terms))
        })?;
        Some(Rule::join(Rule::Any, choices))
    }

    fn term(&mut self, depth: usize) -> Option<Rule> {
        if depth > MAX_DEPTH {
            return None;
        }
        if self.take("!").is_some() {
            return Some(Rule::Not(Box::new(self.term(depth + 1)?)));
        }
        let (name, rest) = self.rest.split_once('(')?;
        self.rest = rest;
        let rule = match name.trim() {
            "" => self.expression(depth + 1),
            name => call(name, self.list(",", Self::string)?),
        };
        self.take(")").and(rule)
    }

    fn string(&mut self) -> Option<String> {
        let quote = ["`", "\""]
            .into_iter()
            .find(|quote| self.take(quote).is_some())?;
        let (text, rest) = self.rest.split_once(quote)?;
        self.rest = rest;
        let text: String = match quote {
            "`" => text.to_owned(),
            _ => serde_json::from_str(&format!("\"{text}\"")).ok()?,
        };
        // An unprintable character would make Traefik reject the whole routes file.
        let is_plain = |letter: char| {
            letter != '`' && (matches!(letter, ' '..='~') || letter.is_alphanumeric())
        };
        (!text.is_empty() && text.chars().all(is_plain)).then_some(text)
    }
}

/// Also accepts the names and the lists of alternatives of version 2.
fn call(name: &str, mut arguments: Vec<String>) -> Option<Rule> {
    let all = |is_valid: fn(&str) -> bool| arguments.iter().all(|argument| is_valid(argument));
    let matcher = match (&*name.to_ascii_lowercase(), &arguments[..]) {
        ("host" | "hostheader" | "hostsni", _) if all(is_host) => Matcher::Host,
        ("hostregexp", _) if all(is_regexp) && all(str::is_ascii) => Matcher::HostRegexp,
        ("path", _) if all(|path| path.starts_with('/')) => Matcher::Path,
        ("pathprefix", _) if all(|path| path.starts_with('/')) => Matcher::PathPrefix,
        ("pathregexp", _) if all(is_regexp) => Matcher::PathRegexp,
        ("method", _) => Matcher::Method,
        ("clientip", _) if all(is_subnet) => Matcher::ClientIP,
        ("header" | "headers", [_, _]) => Matcher::Header,
        ("headerregexp" | "headersregexp", [_, value]) if is_regexp(value) => Matcher::HeaderRegexp,
        ("query", [key] | [key, _]) if !key.contains('=') => Matcher::Query,
        ("queryregexp", [value] | [_, value]) if is_regexp(value) => Matcher::QueryRegexp,
        _ => return None,
    };
    match matcher {
        Matcher::Header | Matcher::HeaderRegexp | Matcher::Query | Matcher::QueryRegexp => {
            return Some(Rule::Call(matcher, arguments));
        }
        Matcher::Host => {
            for host in &mut arguments {
                *host = host.trim_end_matches('.').to_ascii_lowercase();
            }
        }
        _ => {}
    }
    let calls = arguments
        .into_iter()
        .map(|argument| Rule::Call(matcher, vec![argument]));
    Some(Rule::join(Rule::Any, calls.collect()))
}

fn is_host(text: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-_*".contains(&byte);
    !text.starts_with('.') && text.bytes().all(is_plain) || text.parse::<IpAddr>().is_ok()
}

fn is_subnet(text: &str) -> bool {
    let (address, bits) = text.split_once('/').unwrap_or((text, "0"));
    matches!(
        (address.parse(), bits.parse::<u8>()),
        (Ok(IpAddr::V4(_)), Ok(..=32)) | (Ok(IpAddr::V6(_)), Ok(..=128))
    )
}

/// Finds the usual mistakes in a regular expression of Go: globs, look-around, and unbalanced brackets.
fn is_regexp(text: &str) -> bool {
    let (mut letters, mut depth, mut is_in_class) = (text.chars(), 0, false);
    while let Some(letter) = letters.next() {
        let follows = |starts: &[&str]| {
            starts
                .iter()
                .any(|start| letters.as_str().starts_with(start))
        };
        match letter {
            '\\' if letters.as_str().is_empty() => return false,
            '\\' => _ = letters.next(),
            '[' | ']' => is_in_class = letter == '[',
            _ if is_in_class => {}
            '*' | '+' | '|' | '(' if follows(&["*", "+"]) => return false,
            '(' if follows(&["?!", "?=", "?<!", "?<="]) => return false,
            '(' => depth += 1,
            ')' if depth == 0 => return false,
            ')' => depth -= 1,
            _ => {}
        }
    }
    depth == 0 && !is_in_class && !text.starts_with(['*', '+', '?'])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_is_rewritten_in_valid_syntax() {
        for (text, written) in [
            ("HOST( \"A.example.\" )", "Host(`a.example`)"),
            ("Host(`a`,`b`)", "(Host(`a`) || Host(`b`))"),
            (
                "Host(`a`) || Host(`b`)\n&& !(Path(`/a||)`))",
                "(Host(`a`) || (Host(`b`) && !Path(`/a||)`)))",
            ),
            ("Headers(`a`,`b`)", "Header(`a`, `b`)"),
            (
                r#"PathRegexp("(?i)^/[(]\\(")"#,
                r"PathRegexp(`(?i)^/[(]\(`)",
            ),
        ] {
            assert_eq!(Rule::parse(text).unwrap().to_string(), written);
        }
    }

    #[test]
    fn a_rule_that_traefik_would_drop_is_not_valid() {
        for text in [
            "",
            "Host()",
            "Host(``)",
            "Host('a')",
            "Host(`a,b`)",
            "Host(`a`) & Path(`/`)",
            "Host(`a`)) || (Path(`/`)",
            "Path(`admin`)",
            "Path(\"/`\")",
            "Path(`/\u{7f}`)",
            "PathRegexp(`/(?!a)`)",
            "PathRegexp(`/a/**`)",
            "PathRegexp(`/(a`)",
            "ClientIP(`10.0.0.0/33`)",
            "Prefix(`/`)",
            &"(".repeat(MAX_LENGTH),
        ] {
            assert_eq!(Rule::parse(text), None, "{text}");
        }
    }
}
