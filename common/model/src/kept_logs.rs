//! The meaning of a query for logs.

use skep_proto::{Timestamp, skep::LogQuery};

/// The length of a search, and of a name in a query, in bytes.
pub const MAX_TEXT: usize = 1000;

/// The conditions of a query that the logs of SwarmKit lack.
#[derive(Clone, Debug, Default)]
pub struct Filter {
    until: Option<Timestamp>,
    /// In lower case.
    search: String,
}

impl Filter {
    /// Returns those of a query.
    pub fn of(query: &LogQuery) -> Self {
        Self {
            until: query.until,
            search: query.search.to_lowercase(),
        }
    }

    /// Whether a line with this time and this text meets them.
    pub fn passes(&self, time: Timestamp, text: &[u8]) -> bool {
        self.until
            .is_none_or(|until| (time.seconds, time.nanos) < (until.seconds, until.nanos))
            && (self.search.is_empty()
                || String::from_utf8_lossy(text)
                    .to_lowercase()
                    .contains(&self.search))
    }
}
