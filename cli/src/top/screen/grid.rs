//! A table that is sorted, cut and aligned to fit the width of the screen. Pure.

use std::cmp::Ordering;

use ratatui::style::{Color, Style, Stylize as _};
use ratatui::text::{Line, Span};
use unicode_width::{UnicodeWidthChar as _, UnicodeWidthStr as _};

use crate::output::render::{human_cell, right_columns};
use crate::output::view::Severity;
use crate::output::{Cell, Table};

/// Minimum width of a text column, as long as blanks can be removed instead.
const NARROWEST: usize = 12;

/// Below this width a text column is removed.
const LEAST: usize = 6;

/// The heading, then as many rows as fit, from `above` on.
pub(super) fn lines(
    table: &Table,
    above: usize,
    size: (usize, usize),
    color: bool,
) -> Vec<Line<'static>> {
    let (width, height) = size;
    let right = right_columns(table);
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
    let (columns, gap) = fitted(columns, width);
    let heading = columns.iter().zip(&table.columns).map(|(column, name)| column.hold(name));
    let mut lines = vec![joined(heading.map(|text| Span::from(text).bold()), gap)];
    let rows = table.rows.iter().zip(&texts).skip(above).take(height.saturating_sub(1));
    lines.extend(rows.map(|(row, texts)| {
        let cells = columns.iter().zip(row.iter().zip(texts));
        let spans = cells.map(|(column, (cell, text))| {
            Span::styled(column.hold(text), if color { severity(cell) } else { Style::new() })
        });
        joined(spans, gap)
    }));
    lines
}

fn joined(spans: impl Iterator<Item = Span<'static>>, gap: usize) -> Line<'static> {
    let mut all = Vec::new();
    for span in spans {
        if !all.is_empty() {
            all.push(Span::raw(" ".repeat(gap)));
        }
        all.push(span);
    }
    Line::from(all)
}

fn severity(cell: &Cell) -> Style {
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
    /// It has numbers: they are aligned to the right and never cut.
    right: bool,
}

impl Column {
    /// A text, padded or cut to the width.
    fn hold(self, text: &str) -> String {
        let text = cut(text, self.width);
        let blanks = " ".repeat(self.width.saturating_sub(text.width()));
        if self.right { blanks + &text } else { text + &blanks }
    }
}

/// The columns that fit, and the number of blanks between them. If there is not enough room, the
/// blanks are reduced first, then the widest texts are cut, then columns at the right are removed:
/// rows with names that are cut too short cannot be told apart.
fn fitted(mut columns: Vec<Column>, room: usize) -> (Vec<Column>, usize) {
    let taken = |columns: &[Column], gap: usize| {
        let gaps = gap * columns.len().saturating_sub(1);
        columns.iter().map(|column| column.width).sum::<usize>() + gaps
    };
    let gap = if taken(&columns, 2) <= room { 2 } else { 1 };
    while taken(&columns, gap) > room {
        let texts = columns.iter_mut().filter(|one| !one.right && one.width > NARROWEST);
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
                if alone || (!last.right && left >= LEAST) {
                    last.width = left;
                } else {
                    columns.pop();
                }
            }
            _ => return (columns, gap),
        }
    }
}

/// A text of at most this width. A cut text ends with `…`.
pub(super) fn cut(text: &str, width: usize) -> String {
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
        (Some(a), Some(b)) => order(a, b),
        (a, b) => b.is_some().cmp(&a.is_some()),
    });
}

fn order(a: &Cell, b: &Cell) -> Ordering {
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
    fn texts_give_way_to_numbers() {
        let name = column(30, false);
        let number = column(9, true);
        let why = column(20, false);
        let (fit, gap) = fitted(vec![name, number, why], 80);
        assert_eq!((fit, gap), (vec![name, number, why], 2));
        let (fit, gap) = fitted(vec![name, number, why], 40);
        let widths: Vec<usize> = fit.iter().map(|column| column.width).collect();
        assert_eq!((widths, gap), (vec![15, 9, 14], 1));
        let (fit, _) = fitted(vec![name, number, why], 20);
        assert_eq!(fit, [column(12, false)], "a number that does not fit is left out");
        let (fit, _) = fitted(vec![name, number, why], 30);
        assert_eq!(fit, [column(12, false), number, column(7, false)], "and a text is cut");
        assert_eq!(fitted(vec![name], 3).0, [column(3, false)]);
    }

    #[test]
    fn a_cut_text_says_so_and_counts_wide_letters_twice() {
        assert_eq!(cut("deploy", 6), "deploy");
        assert_eq!(cut("deploy", 5), "depl…");
        assert_eq!(cut("日本語", 5), "日本…");
        assert_eq!(cut("日本語", 4), "日…");
        assert_eq!(cut("deploy", 0), "");
    }

    #[test]
    fn the_largest_number_and_the_first_letter_come_first() {
        let mut table = Table::new(&["NAME", "N", "S"]);
        for (name, number, rate) in [("b", Some(1), 0.5), ("a", None, 2.0), ("c", Some(7), 1.0)] {
            let number = Cell::or_none(number, Cell::Number);
            table.row([Cell::text(name), number, Cell::Decimal(rate, 1)]);
        }
        for (column, names) in [(0, "abc"), (1, "cba"), (2, "acb"), (9, "acb")] {
            sort(&mut table, column);
            let texts = table.rows.iter().map(|row| human_cell(&row[0]));
            assert_eq!(texts.collect::<String>(), names, "by column {column}");
        }
    }
}
