//! Errors and warnings, each with its file and line.

use std::{fmt, sync::Arc};

/// A line of a file.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// The name of the file for people. It is empty if no file is concerned.
    pub file: Arc<str>,
    /// The number of the line, from 1. It is 0 for the whole file.
    pub line: usize,
}

impl Place {
    /// Returns a problem at this place.
    pub fn problem(&self, text: impl Into<String>) -> Problem {
        Problem {
            place: self.clone(),
            text: text.into(),
        }
    }

    pub(crate) fn at(&self, line: usize) -> Self {
        let file = Arc::clone(&self.file);
        Self { file, line }
    }
}

/// An error or a warning.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub struct Problem {
    /// The cause.
    pub place: Place,
    /// The mistake and its remedy. It can contain any character of the file.
    pub text: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { place, text } = self;
        match (&*place.file, place.line) {
            ("", _) => f.write_str(text),
            (file, 0) => write!(f, "{file}: {text}"),
            (file, line) => write!(f, "{file}:{line}: {text}"),
        }
    }
}

pub(crate) type Result<T> = std::result::Result<T, Problem>;

/// Returns the hint that names the word which the user has probably meant, or an empty text.
pub(crate) fn did_you_mean<'a>(word: &str, known: impl IntoIterator<Item = &'a str>) -> String {
    const LONGEST: usize = 64;
    let word: String = word.to_lowercase().chars().take(LONGEST).collect();
    let known = known.into_iter().filter(|it| it.len() <= LONGEST);
    let nearest = known.map(|it| (strsim::osa_distance(&word, it), it)).min();
    match nearest {
        Some((distance, name)) if distance <= word.len().div_ceil(3) => {
            format!("; did you mean `{name}`?")
        }
        _ => String::new(),
    }
}
