//! Parses the rules of Traefik's routers, and writes them in the syntax of version 3.

use std::{fmt, net::IpAddr};

use crate::{
    https::Domain,
    labels::{address::Path, scoped::Subnet},
};

/// The longest rule in bytes, and its deepest nesting.
pub(super) const MAX_LENGTH: usize = 16_000;
const MAX_DEPTH: usize = 32;

/// The layer at which the proxy routes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Protocol {
    /// Requests.
    Http,
    /// Connections.
    Tcp,
    /// Datagrams.
    Udp,
}

impl Protocol {
    /// Returns its name in labels and in the routes file.
    pub fn word(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Tcp => "tcp",
            Self::Udp => "udp",
        }
    }
}

/// A function in a rule. `Debug` gives the name that Traefik expects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::upper_case_acronyms)]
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
    HostSNI,
    HostSNIRegexp,
    ALPN,
}

/// The version of Traefik for which a rule is written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Syntax {
    V2,
    V3,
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
    pub fn parse(text: &str, protocol: Protocol, syntax: Syntax) -> Option<Self> {
        let mut parser = Parser {
            rest: (text.len() <= MAX_LENGTH).then_some(text)?,
            protocol,
            syntax,
        };
        let rule = parser.expression(0)?;
        parser.rest.trim().is_empty().then_some(rule)
    }

    pub fn of_hosts<'a>(hosts: impl IntoIterator<Item = &'a Domain>) -> Self {
        let call = |host: &Domain| Self::Call(Matcher::Host, vec![host.to_string()]);
        Self::join(Self::Any, hosts.into_iter().map(call).collect())
    }

    /// Matches a path and the paths below it.
    pub fn of_path(path: &Path) -> Self {
        Self::Any(vec![
            Self::Call(Matcher::Path, vec![path.as_str().to_owned()]),
            Self::Call(Matcher::PathPrefix, vec![format!("{}/", path.as_str())]),
        ])
    }

    pub fn and(self, other: Self) -> Self {
        match self {
            Self::All(mut terms) => {
                terms.push(other);
                Self::All(terms)
            }
            term => Self::All(vec![term, other]),
        }
    }

    pub fn except(self, other: Self) -> Self {
        self.and(Self::Not(Box::new(other)))
    }

    /// Whether it matches only requests for the domains that it names.
    pub fn is_bound(&self) -> bool {
        match self {
            Self::Call(Matcher::Host | Matcher::HostSNI, names) => {
                names[0].parse::<Domain>().is_ok()
            }
            Self::Call(..) | Self::Not(_) => false,
            Self::All(rules) => rules.iter().any(Self::is_bound),
            Self::Any(rules) => rules.iter().all(Self::is_bound),
        }
    }

    /// Whether it has a regular expression. Only Traefik can tell for certain that one is valid.
    pub fn has_regexp(&self) -> bool {
        match self {
            Self::Call(matcher, _) => matches!(
                matcher,
                Matcher::HostRegexp
                    | Matcher::PathRegexp
                    | Matcher::HeaderRegexp
                    | Matcher::QueryRegexp
            ),
            Self::Not(rule) => rule.has_regexp(),
            Self::All(rules) | Self::Any(rules) => rules.iter().any(Self::has_regexp),
        }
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

    /// Whether it evidently matches a path of a domain, and all paths below it.
    pub fn has_prefix(&self, host: &Domain, path: &str) -> bool {
        let is_match = |path: &str| self.matches(host, Some(path)) == Match::Always;
        !path.is_empty() && is_match(path) && is_match(&format!("{path}/"))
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
                (Matcher::Host | Matcher::HostSNI, name, _) => {
                    known(name == "*" || host.matches(name))
                }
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
    protocol: Protocol,
    syntax: Syntax,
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
            name => {
                let (name, arguments) = (name.to_ascii_lowercase(), self.list(",", Self::string)?);
                let is_for_tcp = name.starts_with("hostsni") || name == "alpn";
                if name != "clientip" && is_for_tcp != (self.protocol == Protocol::Tcp) {
                    return None;
                }
                match self.syntax {
                    Syntax::V2 => old_call(&name, arguments),
                    Syntax::V3 => call(&name, arguments),
                }
            }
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
    let matcher = match (name, &arguments[..]) {
        ("host" | "hostheader", _) if all(is_host) => Matcher::Host,
        ("hostsni", _) if all(is_host) => Matcher::HostSNI,
        ("hostsniregexp", _) if all(is_regexp) && all(str::is_ascii) => Matcher::HostSNIRegexp,
        ("alpn", _) => Matcher::ALPN,
        ("hostregexp", _) if all(is_regexp) && all(str::is_ascii) => Matcher::HostRegexp,
        ("path", _) if all(|path| path.starts_with('/')) => Matcher::Path,
        ("pathprefix", _) if all(|path| path.starts_with('/')) => Matcher::PathPrefix,
        ("pathregexp", _) if all(is_regexp) => Matcher::PathRegexp,
        ("method", _) => Matcher::Method,
        ("clientip", _) if all(|text| text.parse::<Subnet>().is_ok()) => Matcher::ClientIP,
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
        Matcher::Host | Matcher::HostSNI => {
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

/// Translates the calls that have another meaning in version 2.
fn old_call(name: &str, arguments: Vec<String>) -> Option<Rule> {
    let patterns = |start: &str, separator: char, end: &str| {
        let pattern = |text: &String| Some(format!("{start}{}{end}", expand(text, separator)?));
        arguments.iter().map(pattern).collect::<Option<Vec<_>>>()
    };
    let has_template = arguments.iter().any(|text| text.contains('{'));
    match name {
        "hostregexp" | "hostsniregexp" => call(name, patterns("(?i)^", '.', "$")?),
        "path" if has_template => call("pathregexp", patterns("^", '/', "$")?),
        "pathprefix" if has_template => call("pathregexp", patterns("^", '/', "")?),
        "query" => {
            let terms = arguments.iter().map(|pair| match pair.split_once('=')? {
                (key, value) if value.is_empty() || value.contains('{') => {
                    let pattern = format!("^{}$", expand(value, '&')?).replace("^$", ".*");
                    call("queryregexp", vec![key.to_owned(), pattern])
                }
                (key, value) => call(name, vec![key.to_owned(), value.to_owned()]),
            });
            Some(Rule::join(Rule::All, terms.collect::<Option<_>>()?))
        }
        _ => call(name, arguments),
    }
}

/// Returns the regular expression for a template such as `/users/{id:[0-9]+}`.
fn expand(template: &str, separator: char) -> Option<String> {
    let (mut pattern, mut variable, mut depth) = (String::new(), String::new(), 0_u32);
    for letter in template.chars() {
        depth = match letter {
            '{' => depth + 1,
            '}' => depth.checked_sub(1)?,
            _ => depth,
        };
        if depth > 0 {
            variable.push(letter);
        } else if letter == '}' {
            pattern += &match std::mem::take(&mut variable).split_once(':') {
                Some((_, own)) => format!("(?:{own})"),
                None => format!("[^{separator}]+"),
            };
        } else {
            pattern.extend(r"\.+*?()|[]^$".contains(letter).then_some('\\'));
            pattern.push(letter);
        }
    }
    (depth == 0).then_some(pattern)
}

fn is_host(text: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-_*".contains(&byte);
    !text.starts_with('.') && text.bytes().all(is_plain) || text.parse::<IpAddr>().is_ok()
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
            assert_eq!(
                Rule::parse(text, Protocol::Http, Syntax::V3)
                    .unwrap()
                    .to_string(),
                written
            );
        }
    }

    #[test]
    fn the_templates_of_version_2_become_regular_expressions() {
        for (text, written) in [
            ("HostRegexp(`{a}.b`)", r"HostRegexp(`(?i)^[^.]+\.b$`)"),
            (
                "PathPrefix(`/a/{id:[0-9]{2}}`)",
                "PathRegexp(`^/a/(?:[0-9]{2})`)",
            ),
            ("Path(`/a`, `/b`)", "(Path(`/a`) || Path(`/b`))"),
            (
                "Query(`a=b`, `c=`)",
                "(Query(`a`, `b`) && QueryRegexp(`c`, `.*`))",
            ),
        ] {
            let rule = Rule::parse(text, Protocol::Http, Syntax::V2);
            assert_eq!(rule.unwrap().to_string(), written);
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
            "HostSNI(`a`)",
            &"(".repeat(MAX_LENGTH),
        ] {
            assert_eq!(
                Rule::parse(text, Protocol::Http, Syntax::V3),
                None,
                "{text}"
            );
        }
    }
}
