//! The variables that the cluster stores for a stack.
//!
//! They are the data of one internal secret. It lacks the label of the stack, so no task can mount it, and
//! `docker stack rm` does not delete the passwords of data that stays.

use std::collections::BTreeMap;

use skep_proto::Timestamp;
use skep_proto_internal::variables::{ChangeVariablesRequest, Variable, VariableList};

/// The file whose variables a Compose file interpolates.
pub const DOTENV: &str = ".env";

/// The number of variables of a stack.
const MAX_VARIABLES: usize = 2000;
/// The length of a variable's name, and of its file's path, in bytes.
const MAX_NAME: usize = 255;
/// The size of all names, paths and values of a stack, in bytes.
const MAX_BYTES: usize = 400_000;

/// The reason why variables cannot be changed. No text contains a value.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The name is not repeated, because it may be a part of a password.
    #[error("the name of a variable has 1 to {MAX_NAME} letters, digits and characters of `_.-[]`")]
    Name,
    /// The path of a file is empty, too long, or has a control character.
    #[error("the file of the variable {0} needs a path of 1 to {MAX_NAME} printable characters")]
    File(String),
    /// No process can have this value.
    #[error("the value of {0} contains a NUL character; encode it, for example with base64")]
    Value(String),
    /// A variable to remove does not exist.
    #[error("there is no variable {name} for {file}; `swarmctl env ls` lists them")]
    Unknown {
        /// Its name.
        name: String,
        /// Its file.
        file: String,
    },
    /// The stack would exceed a limit.
    #[error(
        "a stack can store {MAX_VARIABLES} variables with {MAX_BYTES} bytes in all; use secrets for large values"
    )]
    TooLarge,
}

/// Returns the name of a stack's secret. The API refuses a slash in the names of other secrets.
pub fn secret_name(stack: &str) -> String {
    format!("skep.variables/{stack}")
}

/// Whether a file of variables can have this name.
pub fn is_name(name: &str) -> bool {
    let is_allowed = |letter: char| letter.is_alphanumeric() || "_.-[]".contains(letter);
    (1..=MAX_NAME).contains(&name.len()) && name.chars().all(is_allowed)
}

fn check(
    Variable {
        file, name, value, ..
    }: &Variable,
) -> Result<(), Error> {
    if !is_name(name) {
        Err(Error::Name)
    } else if !(1..=MAX_NAME).contains(&file.len()) || file.contains(char::is_control) {
        Err(Error::File(name.clone()))
    } else if value.contains('\0') {
        Err(Error::Value(name.clone()))
    } else {
        Ok(())
    }
}

/// Returns the variables after a change.
///
/// # Errors
/// Returns the first mistake.
pub fn change(
    stored: VariableList,
    request: &ChangeVariablesRequest,
    now: Timestamp,
) -> Result<VariableList, Error> {
    let key = |variable: &Variable| (variable.file.clone(), variable.name.clone());
    let stored = stored.variables.into_iter();
    let mut all = BTreeMap::from_iter(stored.map(|variable| (key(&variable), variable)));
    for variable in &request.remove {
        check(variable)?;
        let (file, name) = key(variable);
        all.remove(&key(variable))
            .ok_or(Error::Unknown { name, file })?;
    }
    for variable in &request.set {
        check(variable)?;
        if all
            .get(&key(variable))
            .is_none_or(|old| old.value != variable.value)
        {
            let updated = Some(now);
            all.insert(
                key(variable),
                Variable {
                    updated,
                    ..variable.clone()
                },
            );
        }
    }
    let size =
        |variable: &Variable| variable.file.len() + variable.name.len() + variable.value.len();
    if all.len() > MAX_VARIABLES || all.values().map(size).sum::<usize>() > MAX_BYTES {
        return Err(Error::TooLarge);
    }
    Ok(VariableList {
        variables: all.into_values().collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn variable(file: &str, name: &str, value: &str) -> Variable {
        Variable {
            file: file.into(),
            name: name.into(),
            value: value.into(),
            updated: None,
        }
    }

    fn set(stored: VariableList, set: &[Variable], seconds: i64) -> Result<VariableList, Error> {
        let request = ChangeVariablesRequest {
            set: set.to_vec(),
            ..Default::default()
        };
        change(stored, &request, Timestamp { seconds, nanos: 0 })
    }

    #[test]
    fn only_a_new_value_changes_the_time() {
        let first = [variable(".env", "A", "1"), variable("db.env", "A", "1")];
        let stored = set(VariableList::default(), &first, 1).unwrap();
        let second = [variable(".env", "A", "1"), variable("db.env", "A", "2")];
        let changed = set(stored, &second, 2).unwrap().variables;
        let times = Vec::from_iter(
            changed
                .iter()
                .map(|variable| variable.updated.unwrap().seconds),
        );
        assert_eq!(times, [1, 2]);
    }

    #[test]
    fn mistakes_are_refused() {
        for (wrong, expected) in [
            (variable(".env", "A B", ""), Error::Name),
            (variable(".env", "", ""), Error::Name),
            (variable("", "A", ""), Error::File("A".into())),
            (variable(".env", "A", "\0"), Error::Value("A".into())),
            (
                variable(".env", "A", &"a".repeat(MAX_BYTES)),
                Error::TooLarge,
            ),
        ] {
            assert_eq!(set(VariableList::default(), &[wrong], 1), Err(expected));
        }
        let request = ChangeVariablesRequest {
            remove: vec![variable(".env", "A", "")],
            ..Default::default()
        };
        let removed = change(VariableList::default(), &request, Timestamp::default());
        assert!(matches!(removed, Err(Error::Unknown { .. })));
    }
}
