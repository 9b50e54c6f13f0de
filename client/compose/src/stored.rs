//! The variables that the cluster stores for a project, and their relation to those of the user's machine.

use std::{cmp::Reverse, collections::BTreeMap, fmt};

use skep_model::variables::DOTENV;

/// The length below which a value cannot be a secret, in bytes. Hiding it would only garble messages.
const MIN_SECRET: usize = 4;
/// The length from which a value is hidden even inside a word.
const MIN_UNIQUE: usize = 8;

/// Variables by their names.
pub type Variables = BTreeMap<String, String>;

/// Variables by the path of their file, which is relative to the project directory.
pub type VariableFiles = BTreeMap<String, Variables>;

/// Which of two values counts if both the cluster and a file have a variable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Precedence {
    /// The stored one, as in a deploy.
    #[default]
    Cluster,
    /// That of the file, which is about to be stored. A missing `env_file` is then no error.
    Files,
}

/// A stored variable that has another value on the user's machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// Its name.
    pub name: String,
    /// The source of the value that counts.
    pub winner: Winner,
}

/// The source of a value. It is displayed together with the source that it overrides.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Winner {
    /// The environment of the process.
    Shell,
    /// A file of `--env-file`.
    EnvFile,
    /// The cluster, and not the file with this path.
    Cluster(String),
}

impl fmt::Display for Winner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Shell => f.write_str("from the shell, not from the cluster"),
            Self::EnvFile => f.write_str("from --env-file, not from the cluster"),
            Self::Cluster(file) => write!(f, "from the cluster, not from {file}"),
        }
    }
}

/// Compares the stored variables with those of the `local` files, and with those that interpolation has `used`.
pub(crate) fn differences(
    stored: &VariableFiles,
    local: &VariableFiles,
    shell: &Variables,
    used: &Variables,
) -> Vec<Difference> {
    let mut found = Vec::new();
    for (file, variables) in stored {
        for (name, value) in variables {
            let differs = |other: Option<&String>| other.is_some_and(|other| other != value);
            let winner = match file == DOTENV && differs(used.get(name)) {
                true if shell.contains_key(name) => Winner::Shell,
                true => Winner::EnvFile,
                false if differs(local.get(file).and_then(|own| own.get(name))) => {
                    Winner::Cluster(file.clone())
                }
                false => continue,
            };
            found.push(Difference {
                name: name.clone(),
                winner,
            });
        }
    }
    found
}

/// The stored values that no output may contain.
#[derive(Clone, Default)]
pub struct Confidential(Vec<Secret>);

#[derive(Clone)]
struct Secret {
    name: String,
    value: String,
}

impl fmt::Debug for Confidential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Confidential").finish_non_exhaustive()
    }
}

impl Confidential {
    /// A value that occurs in one of the `public` texts is no secret, such as a database with the name of its service.
    pub fn new(stored: &VariableFiles, public: &[String]) -> Self {
        let is_secret = |value: &String| {
            value.len() >= MIN_SECRET && !public.iter().any(|text| text.contains(value))
        };
        let secrets = stored
            .values()
            .flatten()
            .filter(|(_, value)| is_secret(value));
        let mut secrets = Vec::from_iter(secrets.map(|(name, value)| Secret {
            name: name.clone(),
            value: value.clone(),
        }));
        // A URL can contain a password.
        secrets.sort_by_key(|secret| Reverse(secret.value.len()));
        Self(secrets)
    }

    /// Replaces each value in a text with `${NAME}`.
    pub fn hide(&self, text: &str) -> String {
        self.0
            .iter()
            .fold(text.to_owned(), |text, secret| secret.hide(&text))
    }

    /// Returns the names of the variables whose values occur more often in `new` than in `old`.
    pub fn added<'a>(&'a self, old: &'a str, new: &'a str) -> impl Iterator<Item = &'a String> {
        let is_added = |secret: &&Secret| secret.places(new).count() > secret.places(old).count();
        self.0.iter().filter(is_added).map(|secret| &secret.name)
    }
}

impl Secret {
    /// Returns the positions of the value in a text.
    fn places<'a>(&'a self, text: &'a str) -> impl Iterator<Item = usize> {
        let starts = text.match_indices(&self.value).map(|(start, _)| start);
        starts.filter(|start| {
            let (before, after) = (&text[..*start], &text[start + self.value.len()..]);
            self.value.len() >= MIN_UNIQUE
                || !before.ends_with(char::is_alphanumeric)
                    && !after.starts_with(char::is_alphanumeric)
        })
    }

    fn hide(&self, text: &str) -> String {
        let (mut hidden, mut done) = (String::new(), 0);
        for start in self.places(text) {
            hidden += &format!("{}${{{}}}", &text[done..start], self.name);
            done = start + self.value.len();
        }
        hidden + &text[done..]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_secret_values_are_hidden() {
        let values = [
            ("KEY", "beeswax1"),
            ("URL", "db:beeswax1@x"),
            ("MODE", "prod"),
            ("USER", "postgres"),
            ("N", "1"),
        ];
        let stored = [(
            DOTENV.to_owned(),
            values
                .map(|(name, value)| (name.into(), value.into()))
                .into(),
        )];
        let confidential = Confidential::new(&stored.into(), &["image: postgres".to_owned()]);
        for (text, expected) in [
            ("-pbeeswax1 db:beeswax1@x", "-p${KEY} ${URL}"),
            ("prod produces 1 postgres", "${MODE} produces 1 postgres"),
        ] {
            assert_eq!(confidential.hide(text), expected);
        }
    }
}
