//! JSON files that people may have edited.

use std::{fs, io, path::Path};

use serde_json::Value;

/// Reads a file. Returns `None` if it does not exist or is empty.
pub(crate) fn read(path: &Path) -> Result<Option<Value>, String> {
    let text = match fs::read_to_string(path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            return Err("save it as UTF-8".to_owned());
        }
        Err(error) => return Err(error.to_string()),
    };
    let text = text.trim_start_matches('\u{feff}');
    let value = (!text.trim().is_empty()).then(|| serde_json::from_str(text));
    value
        .transpose()
        .map_err(|error| format!("it is not valid JSON: {error}"))
}
