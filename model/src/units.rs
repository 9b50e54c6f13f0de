//! Amounts in the form in which people read them.

/// Formats `bytes` in the largest unit that gives a whole number. If that number is too long to read, as for
/// the memory of a machine, rounds it in a larger unit.
pub fn bytes(bytes: i64) -> String {
    const READABLE: i64 = 10_000;
    if bytes == 0 {
        return "0 B".to_owned();
    }
    let units = [(40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB"), (0, "B")];
    let whole = units
        .iter()
        .find(|(shift, _)| bytes % (1_i64 << shift) == 0)
        .filter(|(shift, _)| bytes >> shift < READABLE);
    if let Some((shift, name)) = whole {
        return format!("{} {name}", bytes >> shift);
    }
    let (shift, name) = units
        .into_iter()
        .find(|(shift, _)| bytes >> shift > 0)
        .unwrap_or((0, "B"));
    format!("{:.1} {name}", bytes as f64 / (1_i64 << shift) as f64)
}
