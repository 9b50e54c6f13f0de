//! Amounts in the form in which people read and write them.

const UNITS: [(u32, &str); 5] = [(40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB"), (0, "B")];

/// Formats `bytes` in the largest unit that gives a whole number. If that number is too long to read, as for
/// the memory of a machine, rounds it in a larger unit.
pub fn bytes(bytes: i64) -> String {
    const READABLE: i64 = 10_000;
    if bytes == 0 {
        return "0 B".to_owned();
    }
    let whole = UNITS
        .iter()
        .find(|(shift, _)| bytes % (1_i64 << shift) == 0)
        .filter(|(shift, _)| bytes >> shift < READABLE);
    if let Some((shift, name)) = whole {
        return format!("{} {name}", bytes >> shift);
    }
    rounded(bytes)
}

/// Formats a measured number of bytes in the largest unit that it reaches.
pub fn rounded(bytes: i64) -> String {
    match UNITS.into_iter().find(|(shift, _)| bytes >> shift > 0) {
        Some((shift @ 1.., name)) => {
            format!("{:.1} {name}", bytes as f64 / (1_i64 << shift) as f64)
        }
        _ => format!("{bytes} B"),
    }
}

/// Reads an amount of memory such as `64MiB`, `64m` or `67108864`. Returns bytes. Units are powers of 1024 in
/// every spelling.
pub fn memory(text: &str) -> Result<i64, String> {
    let expected = || "expected an amount of memory such as 512M or 64MiB".to_owned();
    // This includes `5e8`, which is a number of bytes.
    let digits = match text.starts_with(|c: char| c.is_ascii_digit()) && text.parse::<f64>().is_ok()
    {
        true => text.len(),
        false => text
            .find(|c: char| !c.is_ascii_digit() && c != '.')
            .unwrap_or(text.len()),
    };
    let (number, unit) = text.split_at(digits);
    let unit = unit.trim().to_ascii_lowercase();
    let prefix = unit.strip_suffix('b').unwrap_or(&unit);
    let shift = match prefix.strip_suffix('i').unwrap_or(prefix) {
        "" if prefix.is_empty() => 0,
        "k" => 10,
        "m" => 20,
        "g" => 30,
        "t" => 40,
        "p" => 50,
        _ => return Err(expected()),
    };
    if let Ok(whole) = number.parse::<i64>() {
        return whole.checked_mul(1 << shift).ok_or_else(expected);
    }
    let bytes = number.parse::<f64>().map_err(|_| expected())? * (1_i64 << shift) as f64;
    // Above this limit, an f64 is not exact.
    if bytes <= 9e15 {
        Ok(bytes.round() as i64)
    } else {
        Err(expected())
    }
}
