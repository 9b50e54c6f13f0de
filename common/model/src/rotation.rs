//! The names of rotated secrets and configs: `db`, `db-v2` and `db-v3` are versions of `db`.

/// Returns the name without its version, and the version.
pub fn split(name: &str) -> (&str, u64) {
    let parts = name.rsplit_once("-v").filter(|(base, _)| !base.is_empty());
    let parts = parts.and_then(|(base, number)| Some((base, number.parse().ok()?)));
    parts.unwrap_or((name, 1))
}
