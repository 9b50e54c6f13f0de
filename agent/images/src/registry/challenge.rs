//! Reads the header `WWW-Authenticate`. Registries often break its grammar, so the readable part counts.

/// The way in which a registry wants a client to log in.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Challenge {
    Basic,
    /// With a token from the address `realm`.
    Bearer {
        realm: String,
        service: String,
        scope: String,
    },
}

impl Challenge {
    /// Returns the best challenge in the values of the header.
    pub(super) fn best<'a>(values: impl IntoIterator<Item = &'a str>) -> Option<Self> {
        let all: Vec<_> = values.into_iter().flat_map(split).collect();
        let find = |scheme: &str| all.iter().find(|it| it.0.eq_ignore_ascii_case(scheme));
        let Some((_, parameters)) = find("bearer") else {
            return find("basic").map(|_| Self::Basic);
        };
        let get = |name: &str| {
            let found = parameters.iter().find(|it| it.0.eq_ignore_ascii_case(name));
            found.map(|it| it.1.clone()).unwrap_or_default()
        };
        Some(Self::Bearer {
            realm: get("realm"),
            service: get("service"),
            scope: get("scope"),
        })
    }
}

/// Splits a value into schemes with their parameters. A word without `=` begins a new scheme.
fn split(mut text: &str) -> Vec<(&str, Vec<(&str, String)>)> {
    let is_separator = |it: char| it == ',' || it.is_ascii_whitespace();
    let mut schemes: Vec<(_, Vec<_>)> = Vec::new();
    loop {
        text = text.trim_start_matches(is_separator);
        if text.is_empty() {
            return schemes;
        }
        let end = text.find(|it| it == '=' || is_separator(it));
        let (word, rest) = text.split_at(end.unwrap_or(text.len()));
        let Some(rest) = rest.trim_start().strip_prefix('=').map(str::trim_start) else {
            schemes.push((word, Vec::new()));
            text = rest;
            continue;
        };
        let is_quoted = rest.starts_with('"');
        let mut characters = rest[usize::from(is_quoted)..].chars();
        let mut value = String::new();
        while let Some(next) = characters.next() {
            match next {
                '\\' if is_quoted => value.extend(characters.next()),
                '"' if is_quoted => break,
                _ if !is_quoted && is_separator(next) => break,
                _ => value.push(next),
            }
        }
        text = characters.as_str();
        if let Some((_, parameters)) = schemes.last_mut() {
            parameters.push((word, value));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_are_preferred_and_broken_headers_are_read_as_far_as_possible() {
        let bearer = |realm: &str, scope: &str| {
            let (realm, scope) = (realm.to_owned(), scope.to_owned());
            Some(Challenge::Bearer {
                realm,
                service: String::new(),
                scope,
            })
        };
        for (values, expected) in [
            (
                &[r#"Basic realm="a, Bearer b""#][..],
                Some(Challenge::Basic),
            ),
            (
                &[r#"Basic realm="a", Bearer realm = "b\"c""#],
                bearer("b\"c", ""),
            ),
            (
                &["Basic", "Bearer realm=http://a/b?c=d,scope=a:b"],
                bearer("http://a/b?c=d", "a:b"),
            ),
            (&[r#"Bearer realm="é\"#], bearer("é", "")),
            (&["Negotiate abc==", "=", ""], None),
        ] {
            assert_eq!(
                Challenge::best(values.iter().copied()),
                expected,
                "{values:?}"
            );
        }
    }
}
