//! Formats views as text, for people (`table`) and for `cut` and `awk` (`plain`).

use comfy_table::{
    Cell as Drawn, CellAlignment, Color, ContentArrangement, Table as Drawing, presets,
};

use super::view::{Cell, Section, Severity, Table, View};
use super::{fit, human};

/// Renders a view as borderless tables with headings, for a terminal that is `width` columns wide.
pub(crate) fn render_table_format(view: &View, color: bool, width: usize) -> String {
    let mut text = String::new();
    let at_terminal = view.terminal_sections.as_ref().filter(|_| width < usize::MAX);
    for section in at_terminal.unwrap_or(&view.sections) {
        match section {
            Section::Table(table) => push_lines(&mut text, &draw_within_width(table, color, width)),
            Section::Fields(fields) => push_lines(&mut text, &draw_fields(fields, color)),
            Section::Line(cells) => {
                let cells: Vec<_> = cells.iter().map(human_cell).collect();
                push_lines(&mut text, &cells.join("  "));
            }
            Section::Note(note) => {
                text.push_str(human::printable(note).trim_end());
                text.push('\n');
            }
        }
    }
    text
}

/// Renders a view as tab-separated values, without headings.
pub(crate) fn render_plain_format(view: &View) -> String {
    let mut text = String::new();
    for section in &view.sections {
        match section {
            Section::Table(table) => {
                for row in &table.rows {
                    let cells: Vec<_> = row.iter().map(plain_cell).collect();
                    push_lines(&mut text, &cells.join("\t"));
                }
            }
            Section::Fields(fields) => {
                for (name, cell) in fields {
                    push_lines(&mut text, &format!("{name}\t{}", plain_cell(cell)));
                }
            }
            Section::Line(cells) => {
                let cells: Vec<_> = cells.iter().map(plain_cell).collect();
                push_lines(&mut text, &cells.join("\t"));
            }
            Section::Note(_) => {}
        }
    }
    text
}

/// Appends `lines` to `text`, without trailing whitespace.
fn push_lines(text: &mut String, lines: &str) {
    for line in lines.lines() {
        text.push_str(line.trim_end());
        text.push('\n');
    }
}

/// Renders a table for the given width. Cells are never truncated, because the user may need to
/// copy them. If the table is too wide even without its low-priority columns, each row is printed
/// as a block of fields instead.
fn draw_within_width(table: &Table, color: bool, width: usize) -> String {
    let (narrow, left_out) = fit::apply_display_rules(table, width, human_cell);
    if narrow.rows.is_empty() || fit::table_width(&narrow, human_cell) <= width {
        let note = format!("\n(too wide: {}; `-o yaml` shows all)", left_out.join(", "));
        return draw_table(&narrow, color) + if left_out.is_empty() { "" } else { &note };
    }
    let (whole, _) = fit::apply_display_rules(table, usize::MAX, human_cell);
    let block = |row: Vec<Cell>| {
        let fields: Vec<_> = whole
            .columns
            .iter()
            .copied()
            .zip(row)
            .filter(|(_, cell)| *cell != Cell::None)
            .collect();
        draw_fields(&fields, color)
    };
    whole.rows.iter().cloned().map(block).collect::<Vec<_>>().join("\n\n")
}

fn draw_table(table: &Table, color: bool) -> String {
    let right = right_aligned_columns(table);
    let side = |at: usize| match right.get(at) {
        Some(true) => CellAlignment::Right,
        _ => CellAlignment::Left,
    };
    let mut drawing = new_borderless_table(color);
    drawing.set_header(table.columns.iter().enumerate().map(|(at, name)| {
        let cell = Drawn::new(name).set_alignment(side(at));
        if color { cell.add_attribute(comfy_table::Attribute::Bold) } else { cell }
    }));
    for row in &table.rows {
        drawing
            .add_row(row.iter().enumerate().map(|(at, cell)| styled_cell(cell, side(at), color)));
    }
    render_with_padding(drawing)
}

/// Returns, for each column, whether it is numeric and therefore right-aligned.
pub(crate) fn right_aligned_columns(table: &Table) -> Vec<bool> {
    let is_right = |at: usize| {
        let mut known =
            table.rows.iter().filter_map(|row| row.get(at)).filter(|c| **c != Cell::None);
        known.clone().count() > 0 && known.all(is_right_aligned)
    };
    (0..table.columns.len()).map(is_right).collect()
}

fn draw_fields(fields: &[(&'static str, Cell)], color: bool) -> String {
    let mut drawing = new_borderless_table(color);
    for (name, cell) in fields {
        drawing.add_row([
            Drawn::new(format!("{name}:")),
            styled_cell(cell, CellAlignment::Left, color),
        ]);
    }
    render_with_padding(drawing)
}

fn new_borderless_table(color: bool) -> Drawing {
    let mut drawing = Drawing::new();
    drawing.load_style(presets::NOTHING).set_content_arrangement(ContentArrangement::Disabled);
    if color {
        drawing.enforce_styling();
    } else {
        drawing.force_no_tty();
    }
    drawing
}

/// Renders a table with two spaces between columns, and none before the first.
fn render_with_padding(mut drawing: Drawing) -> String {
    for column in drawing.column_iter_mut() {
        column.set_padding((0, 2));
    }
    drawing.trim_fmt()
}

fn styled_cell(cell: &Cell, side: CellAlignment, color: bool) -> Drawn {
    let drawn = Drawn::new(human_cell(cell)).set_alignment(side);
    match cell {
        Cell::State(_, Severity::Good) if color => drawn.fg(Color::Green),
        Cell::State(_, Severity::Bad) if color => drawn.fg(Color::Red),
        Cell::State(..)
        | Cell::Text(_)
        | Cell::Padded(..)
        | Cell::Number(_)
        | Cell::Decimal(..)
        | Cell::Ms(_)
        | Cell::Us(_)
        | Cell::None => drawn,
    }
}

const fn is_right_aligned(cell: &Cell) -> bool {
    matches!(cell, Cell::Number(_) | Cell::Decimal(..) | Cell::Ms(_) | Cell::Us(_))
}

/// Formats a cell for human readers, with control characters escaped.
pub(crate) fn human_cell(cell: &Cell) -> String {
    match cell {
        Cell::Text(text) | Cell::State(text, _) => human::printable(text),
        Cell::Padded(text, width) => format!("{:width$}", human::printable(text)),
        Cell::Number(number) => number.to_string(),
        Cell::Decimal(number, digits) => format!("{number:.digits$}"),
        Cell::Ms(ms) => human::ms(*ms),
        Cell::Us(us) => human::format_micros(*us),
        Cell::None => "-".to_owned(),
    }
}

fn plain_cell(cell: &Cell) -> String {
    match cell {
        Cell::Ms(number) | Cell::Us(number) => number.to_string(),
        Cell::Padded(text, _) => human::printable(text),
        Cell::Text(_) | Cell::State(..) | Cell::Number(_) | Cell::Decimal(..) | Cell::None => {
            human_cell(cell)
        }
    }
}
