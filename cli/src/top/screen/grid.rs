//! Sorts, truncates and aligns a table to fit the width of the screen. This module performs no I/O.
//!
//! ratatui's `Table` would need the same widths from here. By itself it does not measure its cells,
//! and it clips them without a mark, so that a number can lose digits.

use std::cmp::Ordering;

use ratatui::style::{Color, Style, Stylize as _};
use ratatui::text::{Line, Span};
use unicode_width::{UnicodeWidthChar as _, UnicodeWidthStr as _};

use crate::output::render::{human_cell, right_aligned_columns};
use crate::output::view::Severity;
use crate::output::{Cell, Table};

/// The width down to which the widest text columns are shrunk before any column is removed.
const SHRINK_LIMIT: usize = 12;

/// The last text column is removed if it would be narrower than this.
const COLUMN_WIDTH_MIN: usize = 6;

/// Renders the heading, and as many rows as fit, starting at row `above`.
pub(super) fn render_table_lines(
    table: &Table,
    above: usize,
    size: (usize, usize),
    color: bool,
) -> Vec<Line<'static>> {
    let (width, height) = size;
    let right = right_aligned_columns(table);
    let texts: Vec<Vec<String>> =
        table.rows.iter().map(|row| row.iter().map(human_cell).collect()).collect();
    let columns: Vec<Column> = table
        .columns
        .iter()
        .enumerate()
        .map(|(at, name)| {
            let cells = texts.iter().filter_map(|row| row.get(at)).map(|text| text.width());
            let wide = cells.max().unwrap_or(0).max(name.width());
            Column { width: wide, right: right.get(at).copied().unwrap_or(false) }
        })
        .collect();
    let (columns, gap) = fit_columns(columns, width);
    let heading = columns.iter().zip(&table.columns).map(|(column, name)| column.fit_text(name));
    let mut lines = vec![join_spans(heading.map(|text| Span::from(text).bold()), gap)];
    let rows = table.rows.iter().zip(&texts).skip(above).take(height.saturating_sub(1));
    lines.extend(rows.map(|(row, texts)| {
        let cells = columns.iter().zip(row.iter().zip(texts));
        let spans = cells.map(|(column, (cell, text))| {
            Span::styled(
                column.fit_text(text),
                if color { severity_style(cell) } else { Style::new() },
            )
        });
        join_spans(spans, gap)
    }));
    lines
}

fn join_spans(spans: impl Iterator<Item = Span<'static>>, gap: usize) -> Line<'static> {
    let mut all = Vec::new();
    for span in spans {
        if !all.is_empty() {
            all.push(Span::raw(" ".repeat(gap)));
        }
        all.push(span);
    }
    Line::from(all)
}

fn severity_style(cell: &Cell) -> Style {
    match cell {
        Cell::State(_, Severity::Good) => Style::new().fg(Color::Green),
        Cell::State(_, Severity::Bad) => Style::new().fg(Color::Red),
        Cell::State(_, Severity::Plain)
        | Cell::Text(_)
        | Cell::Padded(..)
        | Cell::Number(_)
        | Cell::Decimal(..)
        | Cell::Ms(_)
        | Cell::Us(_)
        | Cell::None => Style::new(),
    }
}

/// A column on the screen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Column {
    width: usize,
    /// Whether the column is numeric. Numbers are right-aligned and never truncated.
    right: bool,
}

impl Column {
    /// Pads or truncates `text` to the width of the column.
    fn fit_text(self, text: &str) -> String {
        let text = truncate_to_width(text, self.width);
        let blanks = " ".repeat(self.width.saturating_sub(text.width()));
        if self.right { blanks + &text } else { text + &blanks }
    }
}

/// Fits the columns into `room`, and returns them with the gap between them. Narrows the gaps, then
/// the widest text columns, and then drops columns from the right, so that names stay
/// distinguishable.
fn fit_columns(mut columns: Vec<Column>, room: usize) -> (Vec<Column>, usize) {
    let taken = |columns: &[Column], gap: usize| {
        let gaps = gap * columns.len().saturating_sub(1);
        columns.iter().map(|column| column.width).sum::<usize>() + gaps
    };
    let gap = if taken(&columns, 2) <= room { 2 } else { 1 };
    while taken(&columns, gap) > room {
        let texts = columns.iter_mut().filter(|one| !one.right && one.width > SHRINK_LIMIT);
        match texts.max_by_key(|one| one.width) {
            Some(widest) => widest.width -= 1,
            None => break,
        }
    }
    loop {
        let over = taken(&columns, gap).saturating_sub(room);
        let alone = columns.len() == 1;
        match columns.last_mut() {
            Some(last) if over > 0 => {
                let left = last.width.saturating_sub(over);
                if alone || (!last.right && left >= COLUMN_WIDTH_MIN) {
                    last.width = left;
                } else {
                    columns.pop();
                }
            }
            _ => return (columns, gap),
        }
    }
}

/// Truncates `text` to `width` columns. Truncated text ends with `…`.
pub(super) fn truncate_to_width(text: &str, width: usize) -> String {
    if text.width() <= width {
        return text.to_owned();
    }
    let mut left = width.saturating_sub(1);
    let fits = |c: &char| {
        let wide = c.width().unwrap_or(0);
        let fits = wide <= left;
        left = left.saturating_sub(wide);
        fits
    };
    let mut short: String = text.chars().take_while(fits).collect();
    if width > 0 {
        short.push('…');
    }
    short
}

/// Sorts by a column: texts in alphabetical order, numbers in descending order, unknown values
/// last. Equal rows keep their order.
pub(super) fn sort(table: &mut Table, column: usize) {
    table.rows.sort_by(|a, b| match (a.get(column), b.get(column)) {
        (Some(a), Some(b)) => compare_cells(a, b),
        (a, b) => b.is_some().cmp(&a.is_some()),
    });
}

fn compare_cells(a: &Cell, b: &Cell) -> Ordering {
    match (a, b) {
        (Cell::Text(a) | Cell::State(a, _), Cell::Text(b) | Cell::State(b, _)) => a.cmp(b),
        (
            Cell::Number(a) | Cell::Ms(a) | Cell::Us(a),
            Cell::Number(b) | Cell::Ms(b) | Cell::Us(b),
        ) => b.cmp(a),
        (Cell::Decimal(a, _), Cell::Decimal(b, _)) => b.total_cmp(a),
        _ => (*a == Cell::None).cmp(&(*b == Cell::None)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn column(width: usize, right: bool) -> Column {
        Column { width, right }
    }

    #[test]
    fn text_columns_shrink_but_number_columns_are_never_truncated() {
        let name = column(30, false);
        let number = column(9, true);
        let why = column(20, false);
        let (fit, gap) = fit_columns(vec![name, number, why], 80);
        assert_eq!((fit, gap), (vec![name, number, why], 2));
        let (fit, gap) = fit_columns(vec![name, number, why], 40);
        let widths: Vec<usize> = fit.iter().map(|column| column.width).collect();
        assert_eq!((widths, gap), (vec![15, 9, 14], 1));
        let (fit, _) = fit_columns(vec![name, number, why], 20);
        assert_eq!(fit, [column(12, false)], "a number that does not fit is left out");
        let (fit, _) = fit_columns(vec![name, number, why], 30);
        assert_eq!(fit, [column(12, false), number, column(7, false)], "and a text is cut");
        assert_eq!(fit_columns(vec![name], 3).0, [column(3, false)]);
    }

    #[test]
    fn truncation_adds_an_ellipsis_and_counts_wide_characters_twice() {
        assert_eq!(truncate_to_width("deploy", 6), "deploy");
        assert_eq!(truncate_to_width("deploy", 5), "depl…");
        assert_eq!(truncate_to_width("日本語", 5), "日本…");
        assert_eq!(truncate_to_width("日本語", 4), "日…");
        assert_eq!(truncate_to_width("deploy", 0), "");
    }

    #[test]
    fn numbers_sort_descending_and_text_sorts_ascending() {
        let mut table = Table::new(&["NAME", "N", "S"]);
        for (name, number, rate) in [("b", Some(1), 0.5), ("a", None, 2.0), ("c", Some(7), 1.0)] {
            let number = Cell::from_option(number, Cell::Number);
            table.push_row([Cell::text(name), number, Cell::Decimal(rate, 1)]);
        }
        for (column, names) in [(0, "abc"), (1, "cba"), (2, "acb"), (9, "acb")] {
            sort(&mut table, column);
            let texts = table.rows.iter().map(|row| human_cell(&row[0]));
            assert_eq!(texts.collect::<String>(), names, "by column {column}");
        }
    }
}
