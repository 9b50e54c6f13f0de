//! The limits of a task's log, from the options of its log driver.

use skep_proto::v1;

/// The default size of a file in bytes.
const MAX_SIZE: u64 = 5 << 20;
/// The default number of files.
const MAX_FILES: usize = 2;
/// The largest number of files. A rotation renames all of them.
const MOST_FILES: usize = 1000;

/// The limits of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Options {
    /// The largest size of a file in bytes.
    pub(super) max_size: u64,
    /// The largest number of files, including the newest one.
    pub(super) max_files: usize,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            max_size: MAX_SIZE,
            max_files: MAX_FILES,
        }
    }
}

impl Options {
    /// Reads the log driver of a task. Returns `None` if the task wants no log.
    ///
    /// # Errors
    /// The driver or one of its options is invalid or unsupported.
    pub(crate) fn of(task: &v1::Task) -> Result<Option<Self>, String> {
        let driver = task.spec().log_driver.as_ref();
        let Some(driver) = driver.or(task.log_driver.as_ref()) else {
            return Ok(Some(Self::default()));
        };
        match driver.name.as_str() {
            "" | "json-file" | "local" => {}
            "none" => return Ok(None),
            other => {
                return Err(format!(
                    "log driver {other:?} is not known on this node: use json-file, local \
                     or none"
                ));
            }
        }
        let mut options = Self::default();
        for (name, value) in &driver.options {
            let wrong = || format!("log option {name}={value} is invalid");
            match name.as_str() {
                "max-size" => {
                    options.max_size = size(value).filter(|&it| it > 0).ok_or_else(wrong)?;
                }
                "max-file" => {
                    let files = value.parse().ok();
                    let files = files.filter(|files| (1..=MOST_FILES).contains(files));
                    options.max_files = files.ok_or_else(wrong)?;
                }
                _ => {
                    return Err(format!(
                        "log option {name:?} is not known on this node: use max-size and \
                         max-file"
                    ));
                }
            }
        }
        Ok(Some(options))
    }
}

/// Parses a size in bytes, such as `1000`, `512k`, `10m` or `1g`. The units are powers of 1024.
fn size(text: &str) -> Option<u64> {
    let text = text.trim().to_ascii_lowercase();
    let text = text.strip_suffix('b').unwrap_or(&text);
    let (number, shift) = match text.as_bytes().last()? {
        b'k' => (&text[..text.len() - 1], 10),
        b'm' => (&text[..text.len() - 1], 20),
        b'g' => (&text[..text.len() - 1], 30),
        _ => (text, 0),
    };
    number.parse::<u64>().ok()?.checked_mul(1 << shift)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(name: &str, options: &[(&str, &str)]) -> Result<Option<Options>, String> {
        let pair = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
        let mut task = v1::Task::default();
        task.spec_mut().log_driver = Some(v1::Driver {
            name: name.to_owned(),
            options: options.iter().map(pair).collect(),
        });
        Options::of(&task)
    }

    #[test]
    fn sizes_and_files_are_bounded() {
        let default = Options::of(&v1::Task::default()).unwrap().unwrap();
        assert_eq!(default, Options::default());
        let options = of("json-file", &[("max-size", "10m"), ("max-file", "3")]);
        assert_eq!(
            options.unwrap().unwrap(),
            Options {
                max_size: 10 << 20,
                max_files: 3
            }
        );
        assert_eq!(of("none", &[]), Ok(None));
        for (name, options) in [
            ("syslog", &[][..]),
            ("json-file", &[("max-size", "0")]),
            ("json-file", &[("max-size", "-1")]),
            ("json-file", &[("max-size", "99999999999999g")]),
            ("json-file", &[("max-file", "0")]),
            ("", &[("max-file", "1000000000")]),
            ("json-file", &[("compress", "true")]),
        ] {
            assert!(of(name, options).is_err(), "{name} {options:?}");
        }
    }

    #[test]
    fn sizes_are_read_as_users_write_them() {
        for (text, bytes) in [("7", 7), ("2k", 2048), ("2KB", 2048), ("1g", 1 << 30)] {
            assert_eq!(size(text), Some(bytes), "{text}");
        }
        for text in ["", "k", "b", "1.5m", "m1", "é"] {
            assert_eq!(size(text), None, "{text}");
        }
    }
}
