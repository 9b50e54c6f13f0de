//! Writes tables so that they fit the terminal, and marks cells that need attention with a colour.
//!
//! Output for other programs is never changed: it has every column and every character.

use std::io::{self, Write};

use unicode_width::{UnicodeWidthChar as _, UnicodeWidthStr as _};

use super::table::Table;

/// The space between columns. Docker uses the same.
const GAP: usize = 3;

/// The escape sequence that resets the colour.
pub(crate) const RESET: &str = "\u{1b}[0m";
const RED: &str = "\u{1b}[31m";
const YELLOW: &str = "\u{1b}[33m";

/// The smallest width of a column that is cut.
const MIN_CUT: usize = 10;

/// The heading of the image column. Its cells are cut at the start, because the end of an image name matters more.
const IMAGE: &str = "IMAGE";

/// The indentation of a text below its row.
const INDENT: &str = "    ";

/// The width and colour support of the output.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Layout {
    /// The width of the terminal. `None` if the output is not a terminal.
    pub columns: Option<usize>,
    /// Whether colours may be used.
    pub colours: bool,
}

/// The way a column shrinks if the table is too wide.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ShrinkPolicy {
    /// The column never shrinks, so that users can copy its values.
    Never,
    /// It is left out.
    Out,
    /// Its texts are written below their rows.
    Below,
    /// Its cells are cut.
    Cut,
}

fn shrink_policy(heading: &str) -> ShrinkPolicy {
    match heading {
        "ID" | "NETWORK ID" | "RAFT ID" => ShrinkPolicy::Never,
        "DESIRED STATE" | "DESIRED" | "UPDATED" | "PAUSE" => ShrinkPolicy::Out,
        "ERROR" | "MESSAGE" | "WAITS BECAUSE" => ShrinkPolicy::Below,
        _ => ShrinkPolicy::Cut,
    }
}

/// Returns a shorter heading for a narrow terminal.
fn short(heading: &str) -> &str {
    match heading {
        "DESIRED STATE" => "DESIRED",
        "CURRENT STATE" => "STATE",
        "MANAGER STATUS" => "MANAGER",
        "ENGINE VERSION" => "ENGINE",
        heading => heading,
    }
}

/// A table that fits, and the lines below each of its rows.
struct Fitted {
    pub table: Table,
    pub below: Vec<Vec<String>>,
}

/// Shrinks `table` until it fits into `columns`. First it shortens headings and drops empty columns. Then it moves long
/// texts below their rows and drops unimportant columns. As a last resort, it cuts cells.
fn fit(table: &Table, columns: Option<usize>) -> Fitted {
    let mut fitted = Fitted {
        table: table.clone(),
        below: vec![Vec::new(); table.rows.len()],
    };
    let Some(columns) = columns else {
        return fitted;
    };
    let is_fitting = |table: &Table| width(table) <= columns;
    if is_fitting(&fitted.table) {
        return fitted;
    }
    for heading in &mut fitted.table.heading {
        *heading = short(heading).to_owned();
    }
    let is_empty = |table: &Table, at: usize| table.rows.iter().all(|row| row[at].is_empty());
    for at in (0..fitted.table.heading.len()).rev() {
        if !is_fitting(&fitted.table) && is_empty(&fitted.table, at) && !table.rows.is_empty() {
            remove(&mut fitted.table, at);
        }
    }
    for step in [ShrinkPolicy::Below, ShrinkPolicy::Out] {
        for at in (0..fitted.table.heading.len()).rev() {
            if is_fitting(&fitted.table) || shrink_policy(&fitted.table.heading[at]) != step {
                continue;
            }
            let texts = remove(&mut fitted.table, at);
            if step == ShrinkPolicy::Below {
                for (below, text) in fitted.below.iter_mut().zip(texts) {
                    below.extend(wrap(&text, columns));
                }
            }
        }
    }
    cut(&mut fitted.table, columns);
    fitted
}

/// Returns the width of the widest line.
fn width(table: &Table) -> usize {
    let widths = table.widths();
    widths.iter().sum::<usize>() + GAP * widths.len().saturating_sub(1)
}

/// Removes a column and returns its cells.
fn remove(table: &mut Table, at: usize) -> Vec<String> {
    table.heading.remove(at);
    let rows = table.rows.iter_mut();
    rows.map(|row| row.remove(at)).collect()
}

/// Cuts cells until the table fits, or until no column can be cut further. Images are cut first, because they are long
/// and similar.
fn cut(table: &mut Table, columns: usize) {
    let mut widths = table.widths();
    let mut excess = width(table).saturating_sub(columns);
    for is_last in [false, true] {
        while excess > 0 {
            let can_be_cut = |&at: &usize| {
                let heading = &table.heading[at];
                let least = heading.width().max(MIN_CUT);
                let is_its_turn = is_last || heading == IMAGE;
                is_its_turn && shrink_policy(heading) == ShrinkPolicy::Cut && widths[at] > least
            };
            let widest = (0..widths.len()).filter(can_be_cut);
            let Some(at) = widest.max_by_key(|&at| widths[at]) else {
                break;
            };
            widths[at] -= 1;
            excess -= 1;
        }
    }
    for row in &mut table.rows {
        for ((cell, &width), heading) in row.iter_mut().zip(&widths).zip(&table.heading) {
            if cell.width() > width {
                *cell = shorten(cell, width, heading == IMAGE);
            }
        }
    }
}

/// Shortens `text` to `width` by replacing its start or its end with an ellipsis.
fn shorten(text: &str, width: usize, at_start: bool) -> String {
    let mut room = width.saturating_sub(1);
    let fits = |char: &char| {
        let needed = char.width().unwrap_or(0);
        let fits = needed <= room;
        room = room.saturating_sub(needed);
        fits
    };
    if at_start {
        let kept: Vec<_> = text.chars().rev().take_while(fits).collect();
        format!("…{}", kept.into_iter().rev().collect::<String>())
    } else {
        format!("{}…", text.chars().take_while(fits).collect::<String>())
    }
}

/// Splits a text at spaces into indented lines. A word that is too long gets a line of its own.
fn wrap(text: &str, columns: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.width() + 1 + word.width() <= columns => {
                line.push(' ');
                line.push_str(word);
            }
            _ => lines.push(format!("{INDENT}{word}")),
        }
    }
    lines
}

/// Returns the function that chooses the colour of the cells below `heading`. Only problems have colours.
fn colour_of(heading: &str) -> fn(&str) -> Option<&'static str> {
    match heading {
        "STATUS" | "MANAGER STATUS" | "MANAGER" | "CURRENT STATE" | "STATE" | "AVAILABILITY" => {
            |cell| match cell.split(' ').next()? {
                "Down" | "Unreachable" | "Failed" | "Rejected" | "Orphaned" | "unreachable," => {
                    Some(RED)
                }
                "Disconnected" | "Pending" | "Drain" | "Pause" => Some(YELLOW),
                _ => None,
            }
        }
        "REPLICAS" => |cell| {
            let (running, desired) = cell.split(' ').next()?.split_once('/')?;
            (running != desired).then_some(YELLOW)
        },
        "SEVERITY" => |cell| match cell {
            "critical" => Some(RED),
            "warning" => Some(YELLOW),
            _ => None,
        },
        _ => |_| None,
    }
}

impl Table {
    /// Writes the table. It is made to fit `layout`.
    pub(crate) fn write(&self, out: &mut dyn Write, layout: Layout) -> io::Result<()> {
        let shown = fit(self, layout.columns);
        let widths = shown.table.widths();
        let colours = shown.table.heading.iter();
        let colours: Vec<_> = colours
            .map(|heading| layout.colours.then(|| colour_of(heading)))
            .collect();
        writeln!(out, "{}", line(&shown.table.heading, &widths, |_, _| None))?;
        for (cells, below) in shown.table.rows.iter().zip(&shown.below) {
            let colour = |column: usize, cell: &str| colours[column].and_then(|of| of(cell));
            writeln!(out, "{}", line(cells, &widths, colour))?;
            for text in below {
                writeln!(out, "{text}")?;
            }
        }
        Ok(())
    }
}

/// Returns the cells as one line, without spaces at its end. `colour` returns the escape sequence for a cell.
fn line(
    cells: &[String],
    widths: &[usize],
    colour: impl Fn(usize, &str) -> Option<&'static str>,
) -> String {
    let mut line = String::new();
    let mut missing = 0;
    for (column, (cell, width)) in cells.iter().zip(widths).enumerate() {
        if !cell.is_empty() {
            line.push_str(&" ".repeat(missing));
            missing = 0;
            match colour(column, cell) {
                Some(colour) => line.push_str(&format!("{colour}{cell}{}", RESET)),
                None => line.push_str(cell),
            }
        }
        missing += width - cell.width() + GAP;
    }
    line.truncate(line.trim_end().len());
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tasks() -> Table {
        let mut table = Table::new([
            "ID",
            "NAME",
            "IMAGE",
            "NODE",
            "DESIRED STATE",
            "CURRENT STATE",
            "ERROR",
            "PORTS",
        ]);
        let mut row = |cells: [&str; 8]| table.row(cells.map(str::to_owned));
        row([
            "4mz8wdy2qk1v",
            "web.1",
            "registry.example.com/team/web:1.27",
            "worker-1",
            "Running",
            "Running 2 seconds ago",
            "",
            "",
        ]);
        row([
            "t0c5n3xj7pfe",
            "web.2",
            "registry.example.com/team/web:1.27",
            "",
            "Running",
            "Pending 4 minutes ago",
            "no suitable node (insufficient resources on 3 nodes; most free memory: worker-2, 1 GiB)",
            "",
        ]);
        table
    }

    fn text(table: &Table, columns: usize) -> String {
        let layout = Layout {
            columns: Some(columns),
            colours: false,
        };
        let mut out = Vec::new();
        table.write(&mut out, layout).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn a_table_fits_eighty_columns_and_says_why_a_task_waits() {
        let expected = "\
ID             NAME    IMAGE                    NODE       STATE
4mz8wdy2qk1v   web.1   …ple.com/team/web:1.27   worker-1   Running 2 seconds ago
t0c5n3xj7pfe   web.2   …ple.com/team/web:1.27              Pending 4 minutes ago
    no suitable node (insufficient resources on 3 nodes; most free memory:
    worker-2, 1 GiB)
";
        assert_eq!(text(&tasks(), 80), expected);
    }

    #[test]
    fn a_table_that_fits_is_not_changed() {
        let wide = text(&tasks(), 500);
        let heading = wide.lines().next().unwrap();
        assert!(heading.contains("DESIRED STATE"), "{heading}");
        assert!(heading.ends_with("PORTS"), "{heading}");
    }

    #[test]
    fn every_width_ends() {
        for columns in 0..200 {
            let text = text(&tasks(), columns);
            assert!(text.contains("4mz8wdy2qk1v"), "{columns}");
            if columns >= 64 {
                let widest = text.lines().map(|line| line.width()).max().unwrap();
                assert!(widest <= columns, "{columns}: {text}");
            }
        }
    }

    #[test]
    fn problems_are_coloured() {
        let mut table = Table::new(["HOSTNAME", "STATUS"]);
        table.row(["a".to_owned(), "Ready".to_owned()]);
        table.row(["b".to_owned(), "Down".to_owned()]);
        let layout = Layout {
            columns: None,
            colours: true,
        };
        let mut out = Vec::new();
        table.write(&mut out, layout).unwrap();
        let expected = "HOSTNAME   STATUS\na          Ready\nb          \u{1b}[31mDown\u{1b}[0m\n";
        assert_eq!(String::from_utf8(out).unwrap(), expected);
    }
}
