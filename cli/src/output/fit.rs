//! Tables as people get them: with their words, and within the width of the terminal. Pure.

use unicode_width::UnicodeWidthStr as _;

use super::view::{Cell, Look, Table};

/// The spaces after a column.
const GAP: usize = 2;

/// The table without columns that say nothing, nor spare ones that do not fit. Also gives the headings of the latter.
/// `text` is how a cell is printed.
pub(super) fn for_people(
    table: &Table,
    width: usize,
    text: fn(&Cell) -> String,
) -> (Table, Vec<&'static str>) {
    let (mut shown, mut left_out) = (table.clone(), Vec::new());
    for (heading, look) in &table.for_people {
        let Some(at) = position(&shown, heading) else { continue };
        let mut cells = shown.rows.iter_mut().filter_map(|row| row.get_mut(at));
        match look {
            Look::Worded(words) => cells.for_each(|cell| reword(cell, words)),
            Look::IfAny if cells.all(|cell| matches!(cell, Cell::None | Cell::Number(0))) => {
                remove(&mut shown, at);
            }
            Look::IfAny | Look::Spare | Look::Headed(_) => {}
        }
    }
    for (heading, _) in table.for_people.iter().filter(|(_, look)| *look == Look::Spare) {
        if let Some(at) = position(&shown, heading).filter(|_| width_of(&shown, text) > width) {
            remove(&mut shown, at);
            left_out.push(heading_of(table, heading));
        }
    }
    shown.columns = shown.columns.iter().map(|heading| heading_of(table, heading)).collect();
    (shown, left_out)
}

/// The width of its longest line, at most.
pub(super) fn width_of(table: &Table, text: fn(&Cell) -> String) -> usize {
    let column = |(at, heading): (usize, &&'static str)| {
        let cells = table.rows.iter().filter_map(|row| row.get(at));
        cells.map(|cell| text(cell).width()).fold(heading_of(table, heading).len(), usize::max)
            + GAP
    };
    table.columns.iter().enumerate().map(column).sum::<usize>().saturating_sub(GAP)
}

fn heading_of(table: &Table, heading: &'static str) -> &'static str {
    let other = |(of, look): &(&str, Look)| match look {
        Look::Headed(other) if *of == heading => Some(*other),
        _ => None,
    };
    table.for_people.iter().find_map(other).unwrap_or(heading)
}

fn position(table: &Table, heading: &str) -> Option<usize> {
    table.columns.iter().position(|column| *column == heading)
}

fn remove(table: &mut Table, at: usize) {
    table.columns.remove(at);
    for row in table.rows.iter_mut().filter(|row| at < row.len()) {
        row.remove(at);
    }
}

fn reword(cell: &mut Cell, words: &[(&str, &str)]) {
    if let Cell::Text(text) | Cell::State(text, _) = cell
        && let Some((_, better)) = words.iter().find(|(word, _)| word == text)
    {
        (*better).clone_into(text);
    }
}

/// Breaks a message between words. A command stays on one line, so that it can be copied.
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
        // Without backticks, the end of the command is unknown.
        if ["dsctl", "dsd", "sudo", "export"].contains(&word) {
            width = usize::MAX;
        }
    }
    wrapped
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_hint_breaks_between_words_and_not_inside_a_command() {
        let hint = "hint: to see it, run `dsctl lock list` again";
        assert_eq!(super::wrap_prose(hint, 30), "hint: to see it, run\n  `dsctl lock list` again");
        assert_eq!(super::wrap_prose(hint, usize::MAX), hint);
    }
}
