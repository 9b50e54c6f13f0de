//! Platforms of images.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A platform in Go's names, such as `linux/arm64/v8`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Platform {
    /// The operating system.
    pub os: String,
    /// The processor architecture.
    pub architecture: String,
    /// The variant of the architecture. Empty for most.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub variant: String,
}

impl Platform {
    /// Returns the platform of this machine.
    pub fn host() -> Self {
        let (architecture, variant) = match std::env::consts::ARCH {
            "x86_64" => ("amd64", amd64_variant()),
            "x86" => ("386", ""),
            "aarch64" => ("arm64", "v8"),
            "arm" => ("arm", "v7"),
            "powerpc64" => ("ppc64le", ""),
            other => (other, ""),
        };
        Self {
            os: std::env::consts::OS.to_owned(),
            architecture: architecture.to_owned(),
            variant: variant.to_owned(),
        }
    }

    /// Returns how well an image for another platform runs on this one, or `None` if it does not. Less is better.
    pub fn distance(&self, image: &Self) -> Option<u32> {
        // An image that names no platform may run anywhere.
        if *image == Self::default() {
            return Some(u32::MAX);
        }
        if !image.os.is_empty() && !image.os.eq_ignore_ascii_case(&self.os) {
            return None;
        }
        let ((ours, newest), (theirs, version)) = (self.processor()?, image.processor()?);
        // A processor also runs programs for its older versions, and for its predecessor with 32 bits.
        let (base, newest) = match (&*ours, &*theirs) {
            _ if ours == theirs => (0, newest),
            ("amd64", "386") => (1 << 16, 0),
            ("arm64", "arm") => (1 << 16, 8),
            _ => return None,
        };
        Some(base + u32::from(newest.checked_sub(version)?))
    }

    /// Returns the usual name of the architecture, and its version. Returns `None` for an unknown variant.
    fn processor(&self) -> Option<(String, u8)> {
        let name = self.architecture.to_ascii_lowercase();
        let (name, usual) = match &*name {
            "amd64" | "x86_64" | "x86-64" => ("amd64", 1),
            "386" | "i386" => return Some(("386".to_owned(), 0)),
            "arm64" | "aarch64" => ("arm64", 8),
            "arm" | "armhf" => ("arm", 7),
            "armel" => ("arm", 6),
            other => (other, 0),
        };
        let version = match self
            .variant
            .trim_start_matches(['v', 'V'])
            .trim_end_matches(".0")
        {
            "" => usual,
            digits => digits.parse().ok()?,
        };
        Some((name.to_owned(), version))
    }
}

/// Returns the level of this processor, as the x86-64 psABI defines it.
#[cfg(target_arch = "x86_64")]
fn amd64_variant() -> &'static str {
    macro_rules! has {
        ($($feature:tt)*) => { $(is_x86_feature_detected!($feature))&&* };
    }
    if !has!("cmpxchg16b" "popcnt" "sse3" "ssse3" "sse4.1" "sse4.2") {
        "v1"
    } else if !has!("avx" "avx2" "bmi1" "bmi2" "f16c" "fma" "lzcnt" "movbe") {
        "v2"
    } else if !has!("avx512f" "avx512bw" "avx512cd" "avx512dq" "avx512vl") {
        "v3"
    } else {
        "v4"
    }
}

#[cfg(not(target_arch = "x86_64"))]
fn amd64_variant() -> &'static str {
    ""
}

impl fmt::Display for Platform {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.os, self.architecture)?;
        match &*self.variant {
            "" => Ok(()),
            variant => write!(f, "/{variant}"),
        }
    }
}
