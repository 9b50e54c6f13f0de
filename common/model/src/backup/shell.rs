//! Finds a common mistake in the scripts that dump and restore data.

/// Whether a script has a list such as `dump && compress` before a further command. `sh -e` ignores the failure of `dump`
/// there, so the script would succeed with a part of the data.
pub(super) fn hides_failure(script: &str) -> bool {
    let bare = without_text(script);
    let mut lists = Vec::<String>::new();
    for line in bare
        .split([';', '\n'])
        .map(str::trim)
        .filter(|line| !line.is_empty())
    {
        match lists.last_mut() {
            Some(list) if list.ends_with(['&', '|']) => list.push_str(line),
            _ => lists.push(line.to_owned()),
        }
    }
    // The exit code of the last list is that of the script.
    lists.pop();
    lists.iter().any(|list| {
        let mut words = list
            .split_whitespace()
            .skip_while(|word| ["then", "else", "do"].contains(word));
        let is_condition = words
            .next()
            .is_some_and(|word| ["if", "elif", "while", "until"].contains(&word));
        list.contains("&&") && !list.contains("||") && !is_condition
    })
}

/// Removes quoted text, escaped characters and comments.
fn without_text(script: &str) -> String {
    let (mut bare, mut rest) = (String::new(), script.chars());
    while let Some(next) = rest.next() {
        match next {
            '\\' => drop(rest.next()),
            '\'' | '"' => {
                while let Some(inner) = rest.next().filter(|inner| *inner != next) {
                    if inner == '\\' && next == '"' {
                        rest.next();
                    }
                }
                bare.push('_');
            }
            '#' if bare.is_empty() || bare.ends_with(char::is_whitespace) => {
                bare.extend(rest.find(|end| *end == '\n'));
            }
            other => bare.push(other),
        }
    }
    bare
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_list_whose_failure_nothing_sees_is_a_mistake() {
        for script in [
            "dump >f && gzip f; cat f.gz",
            "dump >f &&\n  gzip f\ncat f.gz",
            "# it's large\ndump 'a' && gzip f\ncat f.gz",
            "for name in a b; do dump $name && echo ok; done",
        ] {
            assert!(hides_failure(script), "{script}");
        }
        for script in [
            "dump >f; gzip f; cat f.gz",
            "cd /data\ndump >f && \\\n gzip f &&\n cat f.gz;\n# done\n",
            "until ready && empty; do sleep 1; done; load",
            "dump && gzip f || exit 1; cat f.gz",
            "dump --where 'a && b' \"c \\\" && d\"; echo # && e\necho",
        ] {
            assert!(!hides_failure(script), "{script}");
        }
    }
}
