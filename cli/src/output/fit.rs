//! Adapts tables and messages for human readers and to the terminal width. Performs no I/O.

use unicode_width::UnicodeWidthStr as _;

use super::view::{Cell, Look, Table};

/// The number of spaces between columns.
const GAP: usize = 2;

/// Applies the table's display rules: replaces headings and cell text, hides optional columns whose
/// cells are all empty or zero, and drops low-priority (`Spare`) columns while the table exceeds
/// `width`. Returns the new table and the headings of the columns dropped for width. `text` formats
/// a cell.
pub(super) fn apply_display_rules(
    table: &Table,
    width: usize,
    text: fn(&Cell) -> String,
) -> (Table, Vec<&'static str>) {
    let mut shown = table.clone();
    let mut left_out = Vec::new();
    for (heading, look) in &table.for_people {
        let Some(at) = column_index(&shown, heading) else { continue };
        let mut cells = shown.rows.iter_mut().filter_map(|row| row.get_mut(at));
        match look {
            Look::Worded(words) => cells.for_each(|cell| replace_cell_text(cell, words)),
            Look::IfAny if cells.all(|cell| matches!(cell, Cell::None | Cell::Number(0))) => {
                remove_column(&mut shown, at);
            }
            Look::Hidden => remove_column(&mut shown, at),
            Look::IfAny | Look::Spare | Look::Headed(_) => {}
        }
    }
    for (heading, _) in table.for_people.iter().filter(|(_, look)| *look == Look::Spare) {
        if let Some(at) =
            column_index(&shown, heading).filter(|_| table_width(&shown, text) > width)
        {
            remove_column(&mut shown, at);
            left_out.push(display_heading(table, heading));
        }
    }
    shown.columns = shown.columns.iter().map(|heading| display_heading(table, heading)).collect();
    (shown, left_out)
}

/// Returns an upper bound on the width of the table's longest line.
pub(super) fn table_width(table: &Table, text: fn(&Cell) -> String) -> usize {
    let column = |(at, heading): (usize, &&'static str)| {
        let cells = table.rows.iter().filter_map(|row| row.get(at));
        cells.map(|cell| text(cell).width()).fold(display_heading(table, heading).len(), usize::max)
            + GAP
    };
    table.columns.iter().enumerate().map(column).sum::<usize>().saturating_sub(GAP)
}

fn display_heading(table: &Table, heading: &'static str) -> &'static str {
    let other = |(of, look): &(&str, Look)| match look {
        Look::Headed(other) if *of == heading => Some(*other),
        _ => None,
    };
    table.for_people.iter().find_map(other).unwrap_or(heading)
}

fn column_index(table: &Table, heading: &str) -> Option<usize> {
    table.columns.iter().position(|column| *column == heading)
}

fn remove_column(table: &mut Table, at: usize) {
    table.columns.remove(at);
    for row in table.rows.iter_mut().filter(|row| at < row.len()) {
        row.remove(at);
    }
}

fn replace_cell_text(cell: &mut Cell, words: &[(&str, &str)]) {
    if let Cell::Text(text) | Cell::State(text, _) = cell
        && let Some((_, better)) = words.iter().find(|(word, _)| word == text)
    {
        (*better).clone_into(text);
    }
}

/// Wraps a message at word boundaries. A command stays on one line, so that it can be copied.
pub(super) fn wrap_prose(text: &str, mut width: usize) -> String {
    let mut is_in_command = false;
    let mut words = text.split(|c| {
        is_in_command ^= c == '`';
        c == ' ' && !is_in_command
    });
    let mut wrapped = words.next().unwrap_or_default().to_owned();
    let mut column = wrapped.chars().count();
    for word in words {
        let length = word.chars().count();
        let fits = column + 1 + length <= width;
        wrapped.extend([if fits { " " } else { "\n  " }, word]);
        column = length + if fits { column + 1 } else { 2 };
        // Stop wrapping at a command without backticks, because its end cannot be detected.
        if ["dsctl", "dsd", "sudo", "export"].contains(&word) {
            width = usize::MAX;
        }
    }
    wrapped
}

#[cfg(test)]
mod tests {
    #[test]
    fn hints_wrap_between_words_but_not_inside_a_command() {
        let hint = "hint: to see it, run `dsctl lock list` again";
        assert_eq!(super::wrap_prose(hint, 30), "hint: to see it, run\n  `dsctl lock list` again");
        assert_eq!(super::wrap_prose(hint, usize::MAX), hint);
    }
}
