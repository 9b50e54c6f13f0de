//! The limits of a task's log, from the options of its log driver.

use skep_model::units;
use skep_proto::v1;

use super::DRIVERS;

/// The default size of a file in bytes.
const MAX_SIZE: u64 = 5 << 20;
/// The default number of files.
const MAX_FILES: usize = 2;
/// The largest number of files. A rotation renames all of them.
const MOST_FILES: usize = 1000;
/// The options that [`Routing`](super::Routing) reads for each driver, and those for syslog.
const COMMON: [&str; 7] = [
    "mode",
    "max-buffer-size",
    "tag",
    "labels",
    "labels-regex",
    "env",
    "env-regex",
];
const SYSLOG: [&str; 3] = ["syslog-address", "syslog-facility", "syslog-format"];

/// The limits of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Options {
    /// The largest size of a file in bytes.
    pub(super) max_size: u64,
    /// The largest number of files, including the newest one.
    pub(super) max_files: usize,
    /// Whether all files but the newest are compressed.
    pub(super) compress: bool,
    /// Whether the user has limited the log of the running task, so that older lines are not kept.
    pub(crate) is_limited: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            max_size: MAX_SIZE,
            max_files: MAX_FILES,
            compress: false,
            is_limited: false,
        }
    }
}

impl Options {
    /// Reads the log driver of a task. Returns `None` if the task wants no log.
    ///
    /// # Errors
    /// The driver or one of its options is invalid or unsupported.
    pub(crate) fn of(task: &v1::Task) -> Result<Option<Self>, String> {
        let Some(driver) = driver(task) else {
            return Ok(Some(Self::default()));
        };
        // A driver that forwards its lines has files too. Docker calls them its cache.
        let prefix = match driver.name.as_str() {
            "" | "json-file" | "local" => "",
            "journald" | "syslog" => "cache-",
            "none" => return Ok(None),
            other => {
                let known = DRIVERS.join(", ");
                return Err(format!(
                    "log driver {other:?} is not known on this node: use {known} or none"
                ));
            }
        };
        let mut others = COMMON.to_vec();
        others.extend(SYSLOG.iter().filter(|_| driver.name == "syslog"));
        let mut options = Self::default();
        for (name, value) in &driver.options {
            let wrong = |form: &str| format!("log option {name}={value} is invalid: use {form}");
            options.is_limited |=
                matches!(name.strip_prefix(prefix), Some("max-size" | "max-file"));
            match name.strip_prefix(prefix) {
                Some("max-size") => {
                    options.max_size = size(value).ok_or_else(|| wrong("a size such as 10m"))?;
                }
                Some("max-file") => {
                    let files = value.parse().ok();
                    let files = files.filter(|files| (1..=MOST_FILES).contains(files));
                    options.max_files =
                        files.ok_or_else(|| wrong(&format!("a number from 1 to {MOST_FILES}")))?;
                }
                Some("compress") => {
                    options.compress = match &*value.to_ascii_lowercase() {
                        "true" | "t" | "1" => true,
                        "false" | "f" | "0" => false,
                        _ => return Err(wrong("true or false")),
                    };
                }
                _ if others.contains(&name.as_str()) => {}
                _ => {
                    return Err(format!(
                        "log option {name:?} is not known on this node: use {prefix}max-size, {prefix}max-file, \
                         {prefix}compress, {}",
                        others.join(", ")
                    ));
                }
            }
        }
        Ok(Some(options))
    }
}

/// Returns the log driver of a task: its own, or the default of the cluster.
pub(super) fn driver(task: &v1::Task) -> Option<&v1::Driver> {
    (task.spec().log_driver.as_ref()).or(task.log_driver.as_ref())
}

/// Parses a size above zero, such as `1000`, `512k` or `1.5g`. The units are powers of 1024.
pub(super) fn size(text: &str) -> Option<u64> {
    let bytes = units::memory(text.trim()).ok()?;
    u64::try_from(bytes).ok().filter(|it| *it > 0)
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
                max_files: 3,
                compress: false,
                is_limited: true
            }
        );
        assert_eq!(of("none", &[]), Ok(None));
        for (name, options) in [
            ("fluentd", &[][..]),
            ("json-file", &[("max-size", "0")]),
            ("json-file", &[("max-size", "-1")]),
            ("json-file", &[("max-size", "99999999999999g")]),
            ("json-file", &[("max-file", "0")]),
            ("", &[("max-file", "1000000000")]),
            ("json-file", &[("compress", "maybe")]),
            ("json-file", &[("syslog-format", "rfc3164")]),
            ("syslog", &[("max-size", "1m")]),
        ] {
            assert!(of(name, options).is_err(), "{name} {options:?}");
        }
    }

    #[test]
    fn sizes_are_read_as_users_write_them() {
        for (text, bytes) in [("7", 7), ("2k", 2048), ("2KB", 2048), ("1g", 1 << 30)] {
            assert_eq!(size(text), Some(bytes), "{text}");
        }
        for text in ["", "k", "b", "m1", "é"] {
            assert_eq!(size(text), None, "{text}");
        }
    }
}
