//! Draws a frame of `top`. Only cells that differ from the last frame are sent to the terminal.

use jiff::Timestamp;
use ratatui::{
    buffer::Buffer,
    layout::Rect,
    style::{Color, Modifier, Style},
};
use unicode_width::{UnicodeWidthChar as _, UnicodeWidthStr as _};

use super::{
    lists::{List, REASON},
    model::Model,
    screen::{Details, Screen, Sorting, View},
};
use crate::output::one_line;

/// The space between columns.
const GAP: usize = 2;

/// The smallest width of a column that is cut.
const MIN_CUT: usize = 8;

/// The number of lines below the list that show the full reason why the selected task waits.
const REASON_LINES: u16 = 2;

const KEYS: &str = "Tab view  Enter tasks  s sort  r reverse  / filter  q quit";
const KEYS_IN_DETAILS: &str = "Esc back  s sort  r reverse  / filter  q quit";
const KEYS_IN_FILTER: &str = "Enter keep  Esc clear";

/// Draws everything.
pub(super) fn frame(
    screen: &mut Screen,
    model: &Model,
    now: Timestamp,
    area: Rect,
    buffer: &mut Buffer,
) {
    let list = screen.list(model, now);
    let reason_lines = match list.heading.last() == Some(&REASON) {
        true => REASON_LINES,
        false => 0,
    };
    // The other lines are the summary, the views, the heading and the keys.
    screen.height = usize::from(area.height.saturating_sub(4 + reason_lines)).max(1);
    let selected = screen.select(&list);
    let bold = Style::new().add_modifier(Modifier::BOLD);
    let line = |buffer: &mut Buffer, y: u16, text: &str, style: Style| {
        if y < area.height {
            buffer.set_stringn(0, y, text, area.width.into(), style);
        }
    };
    line(buffer, 0, &one_line(&model.summary()), Style::new());
    draw_views(screen, model, area, buffer);

    let widths = widths(&list, area.width.into());
    let order = screen.order();
    let headings = list.heading.iter().enumerate();
    let headings = headings.map(|(column, heading)| (marked(heading, column, order), bold));
    draw_row(headings, &widths, 2, area, buffer);
    let rows = list.rows.iter().enumerate().skip(screen.first);
    for (y, (at, row)) in (3..).zip(rows.take(screen.height)) {
        let cells = row.cells.iter().map(|cell| {
            let is_red = cell.is_bad && screen.colours;
            let style = match is_red {
                true => Style::new().fg(Color::Red),
                false if cell.is_bad => bold,
                false => Style::new(),
            };
            (cell.text.clone(), style)
        });
        draw_row(cells, &widths, y, area, buffer);
        if at == selected && y < area.height {
            let style = Style::new().add_modifier(Modifier::REVERSED);
            buffer.set_style(Rect::new(0, y, area.width, 1), style);
        }
    }

    if area.height > 4 + reason_lines && reason_lines > 0 {
        let reason = list.rows.get(selected).and_then(|row| row.cells.last());
        let reason = reason.map_or("", |cell| &cell.text);
        let mut rest = reason;
        for y in area.height - 1 - reason_lines..area.height - 1 {
            let (shown, left) = rest.split_at(fitting(rest, area.width.into()));
            line(buffer, y, shown, Style::new());
            rest = left;
        }
    }
    let (text, style) = match (&model.problem, screen.is_typing, &screen.details) {
        (Some(problem), ..) => (one_line(problem), bold),
        (None, true, _) => (KEYS_IN_FILTER.to_owned(), Style::new()),
        (None, false, Some(_)) => (KEYS_IN_DETAILS.to_owned(), Style::new()),
        (None, false, None) => (KEYS.to_owned(), Style::new()),
    };
    if area.height > 4 {
        line(buffer, area.height - 1, &text, style);
    }
}

/// Returns the length in bytes of the part of `text` that fits into a line.
fn fitting(text: &str, width: usize) -> usize {
    let mut used = 0;
    let too_wide = text.char_indices().find(|(_, next)| {
        used += next.width().unwrap_or(0);
        used > width
    });
    too_wide.map_or(text.len(), |(at, _)| at)
}

/// Draws the names of the views, or the object whose tasks are shown, and the filter.
fn draw_views(screen: &Screen, model: &Model, area: Rect, buffer: &mut Buffer) {
    if area.height < 2 {
        return;
    }
    let mut x = 0;
    let mut write = |text: &str, style: Style| {
        let left = usize::from(area.width.saturating_sub(x));
        (x, _) = buffer.set_stringn(x, 1, text, left, style);
    };
    match &screen.details {
        Some(Details::Service(id)) => {
            let service = model.services.get(id);
            let name = service.map_or(id, |it| &it.spec().annotations().name);
            write(&format!("Tasks of {}", one_line(name)), Style::new());
        }
        Some(Details::Node(id)) => {
            let name = model.node_name(id);
            write(&format!("Tasks on {}", one_line(&name)), Style::new());
        }
        None => {
            for (number, view) in (1..).zip(View::ALL) {
                let style = match view == screen.view {
                    true => Style::new().add_modifier(Modifier::REVERSED),
                    false => Style::new(),
                };
                write(&format!(" {number} {} ", view.name()), style);
            }
        }
    }
    if screen.is_typing || !screen.filter.is_empty() {
        let end = if screen.is_typing { "_" } else { "" };
        write(&format!("  /{}{end}", screen.filter), Style::new());
    }
}

/// Returns a heading with an arrow if the list is sorted by its column.
fn marked(heading: &str, column: usize, order: Sorting) -> String {
    match (column == order.column, order.is_reversed) {
        (false, _) => heading.to_owned(),
        (true, false) => format!("{heading}↑"),
        (true, true) => format!("{heading}↓"),
    }
}

fn draw_row(
    cells: impl Iterator<Item = (String, Style)>,
    widths: &[usize],
    y: u16,
    area: Rect,
    buffer: &mut Buffer,
) {
    let mut x = 0;
    for ((text, style), width) in cells.zip(widths).filter(|it| *it.1 > 0) {
        let left = usize::from(area.width).saturating_sub(x);
        // `x` fits into a u16, because `left > 0` means that it is less than the width of the area.
        if left > 0 && y < area.height {
            buffer.set_stringn(x as u16, y, text, left.min(*width), style);
        }
        x += width + GAP;
    }
}

/// Returns the width of each column. If the list is too wide, the traffic is left out, and then the widest columns are cut.
fn widths(list: &List, width: usize) -> Vec<usize> {
    // One more character for the arrow.
    let mut widths: Vec<_> = list.heading.iter().map(|it| it.width() + 1).collect();
    for row in &list.rows {
        for (width, cell) in widths.iter_mut().zip(&row.cells) {
            *width = cell.text.width().max(*width);
        }
    }
    if widths.iter().map(|it| it + GAP).sum::<usize>() > width + GAP {
        let traffic = widths
            .iter_mut()
            .zip(list.heading)
            .filter(|it| ["NETWORK", "DISK"].contains(it.1));
        traffic.for_each(|it| *it.0 = 0);
    }
    let gaps = GAP
        * widths
            .iter()
            .filter(|it| **it > 0)
            .count()
            .saturating_sub(1);
    let available = width.saturating_sub(gaps);
    loop {
        let too_much = widths.iter().sum::<usize>().saturating_sub(available);
        let mut widest: Vec<_> = widths
            .iter_mut()
            .filter(|width| **width > MIN_CUT)
            .collect();
        widest.sort_by(|a, b| b.cmp(a));
        let Some(first) = widest.first().map(|width| **width).filter(|_| too_much > 0) else {
            return widths;
        };
        // Shrink the widest column, but not below the width of the next widest.
        let next = widest
            .iter()
            .map(|width| **width)
            .find(|width| *width < first);
        let step = (first - next.unwrap_or(MIN_CUT)).min(too_much);
        *widest[0] -= step.max(1);
    }
}
