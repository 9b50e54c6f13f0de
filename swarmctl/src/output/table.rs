//! The cells of a table. The module `layout` writes them.

use unicode_width::UnicodeWidthStr as _;

use super::text::one_line;

/// A heading and rows.
#[derive(Debug, Clone)]
pub(crate) struct Table {
    pub(super) heading: Vec<String>,
    pub(super) rows: Vec<Vec<String>>,
}

impl Table {
    pub(crate) fn new<const N: usize>(heading: [&str; N]) -> Self {
        Self::with_heading(heading.map(str::to_owned).to_vec())
    }

    /// Returns an empty table with as many columns as `heading` has texts.
    pub(crate) fn with_heading(heading: Vec<String>) -> Self {
        Self {
            heading,
            rows: Vec::new(),
        }
    }

    /// Adds a row. Control characters become spaces. Spaces at the start of a cell stay.
    pub(crate) fn row(&mut self, cells: impl IntoIterator<Item = String>) {
        let cells = cells.into_iter().map(|cell| {
            let indent = cell.len() - cell.trim_start_matches(' ').len();
            format!("{}{}", " ".repeat(indent), one_line(&cell))
        });
        let mut cells: Vec<_> = cells.collect();
        cells.resize(self.heading.len(), String::new());
        self.rows.push(cells);
    }

    /// Adds a column, with a cell for each row.
    pub(crate) fn column(&mut self, title: &str, mut cells: impl Iterator<Item = String>) {
        self.heading.push(title.to_owned());
        for row in &mut self.rows {
            row.push(one_line(&cells.next().unwrap_or_default()));
        }
    }

    /// Moves the columns from `at` on to a second table. It begins with the first column, too.
    pub(crate) fn split_off(&mut self, at: usize) -> Self {
        let rest = |cells: &mut Vec<String>| [vec![cells[0].clone()], cells.split_off(at)].concat();
        Self {
            heading: rest(&mut self.heading),
            rows: self.rows.iter_mut().map(rest).collect(),
        }
    }

    /// Returns the width of each column, without the space after it.
    pub(super) fn widths(&self) -> Vec<usize> {
        let mut widths: Vec<_> = self.heading.iter().map(|cell| cell.width()).collect();
        for row in &self.rows {
            for (width, cell) in widths.iter_mut().zip(row) {
                *width = (*width).max(cell.width());
            }
        }
        widths
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::Layout;

    fn text(table: &Table) -> String {
        let mut out = Vec::new();
        table.write(&mut out, Layout::default()).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let mut table = Table::new(["ID", "NAME", "ERROR"]);
        table.row(["1".to_owned(), "web-server".to_owned(), String::new()]);
        table.row([
            "22".to_owned(),
            " \\_ a".to_owned(),
            "two\nlines".to_owned(),
        ]);
        let expected = "\
ID   NAME         ERROR
1    web-server
22    \\_ a        two lines
";
        assert_eq!(text(&table), expected);
    }

    #[test]
    fn wide_characters_take_two_places() {
        let mut table = Table::new(["NAME", "NEXT"]);
        table.row(["蜂群网络".to_owned(), "a".to_owned()]);
        table.row(["bee".to_owned(), "b".to_owned()]);
        assert_eq!(
            text(&table),
            "NAME       NEXT\n蜂群网络   a\nbee        b\n"
        );
    }

    #[test]
    fn a_long_cell_is_never_wrapped_for_programs() {
        let mut table = Table::new(["A"]);
        table.row(["word ".repeat(200)]);
        assert_eq!(text(&table).lines().count(), 2);
    }
}
