//! Texts for the real use of tasks and nodes. A figure that is not known is a dash.

use skep_model::units::rounded;

fn or_dash(text: Option<String>) -> String {
    text.unwrap_or_else(|| "-".to_owned())
}

/// Returns a share as a percentage. 100% of processor time is one processor.
pub(crate) fn percent(share: Option<f64>) -> String {
    or_dash(share.map(|it| format!("{:.0}%", it * 100.0)))
}

pub(crate) fn size(value: Option<u64>) -> String {
    or_dash(value.map(|it| rounded(it.try_into().unwrap_or(i64::MAX))))
}

/// Returns a part with its whole: `3 GiB of 8 GiB`.
pub(crate) fn part(values: Option<(u64, u64)>) -> String {
    or_dash(values.map(|(part, whole)| format!("{} of {}", size(Some(part)), size(Some(whole)))))
}

/// Returns the bytes per second in both directions: `3 KiB / 1 MiB`.
pub(crate) fn traffic(rates: Option<(f64, f64)>) -> String {
    or_dash(
        rates.map(|(input, output)| {
            format!("{} / {}", rounded(input as i64), rounded(output as i64))
        }),
    )
}
