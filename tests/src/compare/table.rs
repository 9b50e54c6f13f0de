//! A table in Markdown with the results of several rounds.

use std::{collections::HashMap, fmt};

/// Rows are measurements, and columns are programs. Both keep the order in which they first appear.
#[derive(Debug, Default)]
pub(super) struct Table {
    title: String,
    rows: Vec<String>,
    columns: Vec<String>,
    cells: HashMap<(usize, usize), Vec<f64>>,
}

impl Table {
    pub(super) fn new(title: impl Into<String>) -> Self {
        Self {
            title: title.into(),
            ..Self::default()
        }
    }

    /// Adds the result of the next round, or NaN if it has none.
    pub(super) fn add(&mut self, row: &str, column: &str, value: f64) {
        let at = (place(&mut self.rows, row), place(&mut self.columns, column));
        self.cells.entry(at).or_default().push(value);
    }

    /// Adds a row that divides each value in the row `of` by the one that `peer` has in the same round, if it took part.
    pub(super) fn ratio(&mut self, of: &str, peer: &str) {
        let of = place(&mut self.rows, of);
        let Some(base) = self.columns.iter().position(|it| it == peer) else {
            return;
        };
        self.rows
            .insert(of + 1, format!("the same, as a multiple of {peer}'s"));
        let below = |row: usize| if row > of { row + 1 } else { row };
        let cells = self.cells.drain();
        self.cells = cells
            .map(|((row, at), it)| ((below(row), at), it))
            .collect();
        for column in 0..self.columns.len() {
            let pairs = self.values(of, column).iter().zip(self.values(of, base));
            let ratios = pairs.map(|(own, base)| own / base).collect();
            self.cells.insert((of + 1, column), ratios);
        }
    }

    fn values(&self, row: usize, column: usize) -> &[f64] {
        self.cells.get(&(row, column)).map_or(&[], Vec::as_slice)
    }
}

fn place(names: &mut Vec<String>, name: &str) -> usize {
    names.iter().position(|it| it == name).unwrap_or_else(|| {
        names.push(name.to_owned());
        names.len() - 1
    })
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "| {} | {} |", self.title, self.columns.join(" | "))?;
        writeln!(f, "|---{}|", "|---".repeat(self.columns.len()))?;
        for (row, name) in self.rows.iter().enumerate() {
            let cells = (0..self.columns.len()).map(|column| cell(self.values(row, column)));
            writeln!(f, "| {name} | {} |", cells.collect::<Vec<_>>().join(" | "))?;
        }
        Ok(())
    }
}

/// Returns the median, and the range if the rounds differ.
fn cell(values: &[f64]) -> String {
    let mut values = values.to_vec();
    values.retain(|it| !it.is_nan());
    values.sort_by(f64::total_cmp);
    let (Some(&low), Some(&high)) = (values.first(), values.last()) else {
        return String::new();
    };
    let median = number(values[(values.len() - 1) / 2].midpoint(values[values.len() / 2]));
    match (number(low), number(high)) {
        (low, high) if low == high => median,
        (low, high) => format!("{median} ({low} to {high})"),
    }
}

/// Writes a number with no more digits than a measurement has.
pub(super) fn number(value: f64) -> String {
    match value.round() as u64 {
        whole @ 1000.. => format!("{},{:03}", whole / 1000, whole % 1000),
        100.. => format!("{value:.0}"),
        _ if value.fract() == 0.0 => format!("{value:.0}"),
        10.. => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ratio_compares_the_same_round_and_follows_its_row() {
        let mut table = Table::new("work");
        for (own, peer) in [
            (4000.0, 1000.0),
            (900.0, 900.0),
            (5000.0, 2000.0),
            (f64::NAN, f64::NAN),
        ] {
            table.add("rate", "Skep", own);
            table.add("time", "Skep", 0.256);
            table.add("rate", "etcd", peer);
        }
        table.ratio("rate", "etcd");
        table.ratio("rate", "absent");
        let expected = "| work | Skep | etcd |\n|---|---|---|\n\
            | rate | 4,000 (900 to 5,000) | 1,000 (900 to 2,000) |\n\
            | the same, as a multiple of etcd's | 2.50 (1 to 4) | 1 |\n\
            | time | 0.26 |  |\n";
        assert_eq!(table.to_string(), expected);
    }
}
