//! The values of the labels for devices and shared memory.

use super::values::Value;

/// The largest number of devices in the label.
const MAX_DEVICES: usize = 256;

/// A device, in the forms of `docker run --device`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Device {
    /// A device file, or a directory of them.
    Path {
        /// The path on the node.
        source: String,
        /// The path in the container.
        target: String,
        /// Some of the letters `r` (read), `w` (write) and `m` (create the file).
        access: String,
    },
    /// A device of the Container Device Interface, such as `nvidia.com/gpu=0`.
    Cdi(String),
}

/// An amount of memory in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Size(pub i64);

impl Value for Size {
    const FORM: &'static str = "a size such as 256m";

    fn parse(text: &str) -> Result<Self, String> {
        let size = crate::units::memory(text).ok().filter(|it| *it > 0);
        size.map(Self)
            .ok_or_else(|| format!("'{text}' is not {}", Self::FORM))
    }
}

impl Device {
    /// Reads `PATH[:PATH][:rwm]` or `VENDOR/CLASS=NAME`.
    ///
    /// # Errors
    /// Names these forms.
    pub fn parse(text: &str) -> Result<Self, String> {
        let is_access = |it: &str| {
            (1..=3).contains(&it.len()) && it.bytes().all(|letter| b"rwm".contains(&letter))
        };
        let is_path = |it: &str| it.starts_with('/') && !it.contains(['\0', ',']);
        let is_name = |it: &str| {
            it.starts_with(|first: char| first.is_ascii_alphanumeric())
                && (it.bytes()).all(|byte| byte.is_ascii_alphanumeric() || b"_-.:".contains(&byte))
        };
        if let Some((vendor, rest)) = text.split_once('/')
            && let Some((class, name)) = rest.split_once('=')
            && [vendor, class, name].into_iter().all(is_name)
        {
            return Ok(Self::Cdi(text.to_owned()));
        }
        let (source, target, access) = match text.split(':').collect::<Vec<_>>()[..] {
            [path] => (path, path, "rwm"),
            [path, access] if is_access(access) => (path, path, access),
            [source, target] => (source, target, "rwm"),
            [source, target, access] => (source, target, access),
            _ => ("", "", ""),
        };
        if !(is_path(source) && is_path(target) && is_access(access)) {
            return Err(format!(
                "'{text}' is not a device; write /PATH[:/PATH][:rwm], or VENDOR/CLASS=NAME for a CDI device"
            ));
        }
        Ok(Self::Path {
            source: source.to_owned(),
            target: target.to_owned(),
            access: access.to_owned(),
        })
    }
}

impl Value for Vec<Device> {
    const FORM: &'static str = "devices such as `/dev/fuse,nvidia.com/gpu=all`";

    fn parse(text: &str) -> Result<Self, String> {
        let devices = text.split(',').map(str::trim).filter(|it| !it.is_empty());
        if devices.clone().count() > MAX_DEVICES {
            return Err(format!(
                "more than {MAX_DEVICES} devices; name their directory instead"
            ));
        }
        devices.map(Device::parse).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn devices_are_written_as_for_docker() {
        let path = |source: &str, target: &str, access: &str| Device::Path {
            source: source.to_owned(),
            target: target.to_owned(),
            access: access.to_owned(),
        };
        assert_eq!(
            Vec::<Device>::parse("/a, /a:r,/a:/b,/a:/b:rw,nvidia.com/gpu=0:1,").unwrap(),
            [
                path("/a", "/a", "rwm"),
                path("/a", "/a", "r"),
                path("/a", "/b", "rwm"),
                path("/a", "/b", "rw"),
                Device::Cdi("nvidia.com/gpu=0:1".to_owned())
            ]
        );
        for wrong in ["fuse", "/a:b", "/a:/b:x", "/a:/b:r:w", "/a:", "a/b=", "a=b"] {
            assert!(Device::parse(wrong).is_err(), "{wrong}");
        }
    }
}
