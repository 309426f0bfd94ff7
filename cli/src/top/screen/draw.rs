//! Draws the screen: a pure function from the data, the keys pressed and the size to lines.

use ratatui::style::Stylize as _;
use ratatui::text::{Line, Span};
use unicode_width::UnicodeWidthStr as _;

use crate::output::human;
use crate::top::args::Tab;
use crate::top::view::ViewContent;
use crate::top::{Sample, view as top};

use super::grid::{self, truncate_to_width};
use super::state::{Extent, State};

/// The minimum screen height at which the footer, the leaders and the verdict are shown.
const FULL_LAYOUT_HEIGHT: usize = 10;
/// The maximum number of notes shown above the table, and the maximum number of lines per note on a
/// tall screen.
const NOTES: usize = 3;
const LINES_PER_NOTE: usize = 3;

/// The keyboard shortcuts and their descriptions.
const KEYS: [(&str, &str); 9] = [
    ("1 to 5", "cluster, locks, queues, cache, usage"),
    ("Tab", "the next view"),
    ("arrows", "a row up or down"),
    ("PgUp PgDn", "a page up or down"),
    ("Home End", "the first or the last row"),
    ("s", "sort by the next column"),
    ("p", "pause or continue"),
    ("?", "this help"),
    ("q", "quit, as Esc and Ctrl-C do"),
];

/// Returns the lines of the screen from top to bottom, and the size of the current view.
pub(super) fn draw_screen(
    sample: &Sample,
    state: &State,
    size: (usize, usize),
    color: bool,
) -> (Vec<Line<'static>>, Extent) {
    let (width, height) = size;
    let ViewContent { mut table, notes } = top::tab_content(sample, state.tab);
    let place = state.cursor();
    if let Some(column) = place.sort {
        grid::sort(&mut table, column);
    }
    let mut lines = header_lines(sample, state, width, height);
    let per_note = (height / FULL_LAYOUT_HEIGHT).clamp(1, LINES_PER_NOTE);
    for note in notes.iter().take(NOTES) {
        lines.extend(wrap(&human::printable(note), width, per_note).into_iter().map(Line::from));
    }
    let foot = usize::from(height >= FULL_LAYOUT_HEIGHT);
    let room = height.saturating_sub(lines.len() + foot);
    let rows = table.rows.len();
    let columns = table.columns.len();
    let extent = Extent { rows, columns, page: room.saturating_sub(1) };
    let above = place.above.min(extent.max_scroll());
    if state.help {
        lines.extend(
            KEYS.iter().map(|(key, what)| {
                Line::from(truncate_to_width(&format!("{key:<10} {what}"), width))
            }),
        );
    } else {
        lines.extend(grid::render_table_lines(&table, above, (width, room), color));
    }
    lines.truncate(height - foot.min(height));
    if foot > 0 {
        lines.resize(height - 1, Line::default());
        let sorted = place.sort.and_then(|column| table.columns.get(column).copied());
        lines.push(Line::from(truncate_to_width(&footer_text(extent, above, sorted), width)).dim());
    }
    (lines, extent)
}

/// Breaks a text between words into at most `lines_max` lines. What does not fit is cut off.
fn wrap(text: &str, width: usize, lines_max: usize) -> Vec<String> {
    let mut lines = human::wrap(text, width);
    if lines.len() > lines_max {
        let rest = lines.split_off(lines_max.saturating_sub(1)).join(" ");
        lines.push(rest.into());
    }
    lines.iter().map(|line| truncate_to_width(line, width)).collect()
}

/// Returns the header lines: the state of the cluster, the leaders, the doctor's verdict and the tabs.
fn header_lines(sample: &Sample, state: &State, width: usize, height: usize) -> Vec<Line<'static>> {
    let (nodes, leaders) = top::cluster_summary(sample);
    let time = match (state.paused, sample.fetched_at(state.tab)) {
        (true, Some(at)) => format!("paused at {} UTC", human::time_of_day(at)),
        (true, None) => "paused".to_owned(),
        (false, Some(at)) => format!("{} UTC", human::time_of_day(at)),
        (false, None) => String::new(),
    };
    // If space is short, showing problems takes priority over showing the time.
    let room = width.saturating_sub(nodes.width());
    let time = if time.width() < room { format!("{time:>room$}") } else { String::new() };
    let mut lines =
        vec![Line::from(vec![Span::raw(truncate_to_width(&nodes, width)).bold(), Span::raw(time)])];
    if height >= FULL_LAYOUT_HEIGHT {
        lines.push(Line::from(truncate_to_width(&leaders, width)));
        lines.push(Line::from(truncate_to_width(&top::verdict_line(sample), width)));
    }
    lines.push(tab_bar(state.tab, width));
    lines
}

/// Returns the tab bar with each view's key, or only the current view if there is not enough room.
fn tab_bar(shown: Tab, width: usize) -> Line<'static> {
    let names = Tab::ALL.iter().zip(1..).map(|(tab, key)| {
        let name = Span::raw(format!(" {key} {} ", tab.as_str()));
        if *tab == shown { name.reversed() } else { name }
    });
    let all = Line::from(names.collect::<Vec<_>>());
    if all.width() <= width {
        all
    } else {
        Line::from(truncate_to_width(shown.as_str(), width)).reversed()
    }
}

/// Returns the footer, which shows the visible rows, the sort column and the most important keys.
fn footer_text(extent: Extent, above: usize, sorted: Option<&str>) -> String {
    let rows = match extent.rows {
        0 => "nothing".to_owned(),
        all => format!("{}-{} of {all}", above + 1, (above + extent.page).min(all)),
    };
    let order = sorted.map_or_default(|column| format!(" by {column}"));
    format!("{rows}{order}   ? help   s sort   p pause   q quit")
}
