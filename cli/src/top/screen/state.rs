//! The state of the user interface, and how key presses change it. This module performs no I/O.

use std::collections::BTreeMap;

use crossterm::event::{KeyCode, KeyEvent, KeyModifiers};

use crate::top::args::Tab;

/// The state of the user interface: the current view, its scroll position and its modes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct State {
    pub(crate) tab: Tab,
    /// The view is paused.
    pub(crate) paused: bool,
    /// The help is shown.
    pub(crate) help: bool,
    pub(super) cursors: BTreeMap<Tab, Cursor>,
}

/// The scroll position and sort order of a view.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Cursor {
    /// Number of rows above the first visible one.
    pub(crate) above: usize,
    /// The column that rows are sorted by; `None`: the default order.
    pub(crate) sort: Option<usize>,
}

/// The size of the current view.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Extent {
    pub(crate) rows: usize,
    pub(crate) columns: usize,
    /// Number of rows that fit on the screen.
    pub(crate) page: usize,
}

/// What the live view does after a key press.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step {
    /// Keep the live view running, with this new state.
    Go(State),
    /// Suspend the program.
    Suspend,
    /// Quit the program.
    Quit,
}

impl State {
    /// Creates the initial state, which shows `tab`.
    pub(crate) fn new(tab: Tab) -> Self {
        Self { tab, ..Self::default() }
    }

    /// Returns the scroll position and sort order of the current view.
    pub(crate) fn cursor(&self) -> Cursor {
        self.cursors.get(&self.tab).copied().unwrap_or_default()
    }

    fn with_cursor(mut self, place: Cursor) -> Self {
        self.cursors.insert(self.tab, place);
        self
    }

    fn with_tab(self, tab: Tab) -> Self {
        Self { tab, ..self }
    }

    /// Switches to the view `by` tabs to the right, wrapping around.
    fn cycle_tab(self, by: usize) -> Self {
        let tab = Tab::ALL.into_iter().cycle().skip_while(|tab| *tab != self.tab).nth(by);
        self.with_tab(tab.unwrap_or_default())
    }
}

impl Extent {
    /// Returns the maximum number of rows above the first visible one.
    pub(super) fn max_scroll(self) -> usize {
        self.rows.saturating_sub(self.page)
    }
}

/// Applies a key press to the state.
#[expect(clippy::wildcard_enum_match_arm, reason = "a keyboard has more keys than are used here")]
pub(crate) fn handle_key(state: &State, key: KeyEvent, extent: Extent) -> Step {
    let state = state.clone();
    if key.modifiers.contains(KeyModifiers::CONTROL) {
        return match key.code {
            KeyCode::Char('c') => Step::Quit,
            KeyCode::Char('z') => Step::Suspend,
            _ => Step::Go(state),
        };
    }
    if key.code == KeyCode::Char('q') {
        return Step::Quit;
    }
    if state.help {
        return Step::Go(State { help: false, ..state });
    }
    let place = state.cursor();
    let above = place.above.min(extent.max_scroll());
    let scrolled = |above: usize| Cursor { above: above.min(extent.max_scroll()), ..place };
    Step::Go(match key.code {
        KeyCode::Esc => return Step::Quit,
        KeyCode::Char('?') => State { help: true, ..state },
        KeyCode::Char('p') => State { paused: !state.paused, ..state },
        KeyCode::Char('s') => {
            let next = place.sort.map_or(0, |column| column + 1);
            let sort = Some(next).filter(|next| *next < extent.columns);
            state.with_cursor(Cursor { sort, above: 0 })
        }
        KeyCode::Char('1') => state.with_tab(Tab::Cluster),
        KeyCode::Char('2') => state.with_tab(Tab::Locks),
        KeyCode::Char('3') => state.with_tab(Tab::Queues),
        KeyCode::Char('4') => state.with_tab(Tab::Cache),
        KeyCode::Char('5') => state.with_tab(Tab::Usage),
        KeyCode::Tab => state.cycle_tab(1),
        KeyCode::BackTab => state.cycle_tab(Tab::ALL.len() - 1),
        KeyCode::Up => state.with_cursor(scrolled(above.saturating_sub(1))),
        KeyCode::Down => state.with_cursor(scrolled(above + 1)),
        KeyCode::PageUp => state.with_cursor(scrolled(above.saturating_sub(extent.page))),
        KeyCode::PageDown => state.with_cursor(scrolled(above + extent.page)),
        KeyCode::Home => state.with_cursor(scrolled(0)),
        KeyCode::End => state.with_cursor(scrolled(extent.max_scroll())),
        _ => state,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXTENT: Extent = Extent { rows: 25, columns: 2, page: 10 };

    fn press(code: KeyCode) -> KeyEvent {
        KeyEvent::new(code, KeyModifiers::NONE)
    }

    fn press_keys(state: &State, keys: &[KeyCode]) -> State {
        keys.iter().fold(state.clone(), |state, key| {
            match handle_key(&state, press(*key), EXTENT) {
                Step::Go(next) => next,
                end @ (Step::Suspend | Step::Quit) => panic!("{key:?}: {end:?}"),
            }
        })
    }

    #[test]
    fn number_keys_select_a_view_and_tab_cycles_through_views() {
        let start = State::new(Tab::Locks);
        for (keys, tab) in [
            (&[KeyCode::Char('1')][..], Tab::Cluster),
            (&[KeyCode::Char('4')], Tab::Cache),
            (&[KeyCode::Tab], Tab::Queues),
            (&[KeyCode::Tab; 4], Tab::Cluster),
            (&[KeyCode::BackTab], Tab::Cluster),
            (&[KeyCode::BackTab, KeyCode::BackTab], Tab::Usage),
        ] {
            assert_eq!(press_keys(&start, keys).tab, tab, "{keys:?}");
        }
    }

    #[test]
    fn scrolling_stops_at_the_first_and_last_row() {
        let start = State::default();
        for (keys, above) in [
            (&[KeyCode::Up][..], 0),
            (&[KeyCode::Down, KeyCode::Down, KeyCode::Up], 1),
            (&[KeyCode::PageDown], 10),
            (&[KeyCode::PageDown, KeyCode::PageDown, KeyCode::PageDown], 15),
            (&[KeyCode::End], 15),
            (&[KeyCode::End, KeyCode::Down, KeyCode::PageUp], 5),
            (&[KeyCode::End, KeyCode::Home], 0),
        ] {
            assert_eq!(press_keys(&start, keys).cursor().above, above, "{keys:?}");
        }
        // If rows have disappeared, the Up key scrolls from the position that is actually shown.
        let end = press_keys(&start, &[KeyCode::End]);
        let fewer = Extent { rows: 13, ..EXTENT };
        let Step::Go(up) = handle_key(&end, press(KeyCode::Up), fewer) else {
            panic!("it goes on")
        };
        assert_eq!(up.cursor().above, 2);
    }

    #[test]
    fn each_view_keeps_its_own_scroll_position_and_sort_order() {
        let sorted = press_keys(&State::default(), &[KeyCode::Char('s'), KeyCode::Down]);
        assert_eq!(sorted.cursor(), Cursor { above: 1, sort: Some(0) });
        let elsewhere = press_keys(&sorted, &[KeyCode::Char('2')]);
        assert_eq!(elsewhere.cursor(), Cursor::default());
        assert_eq!(press_keys(&elsewhere, &[KeyCode::Char('1')]).cursor(), sorted.cursor());
        let s = KeyCode::Char('s');
        assert_eq!(press_keys(&sorted, &[s]).cursor(), Cursor { above: 0, sort: Some(1) });
        assert_eq!(press_keys(&sorted, &[s, s]).cursor().sort, None, "the view's own order again");
    }

    #[test]
    fn q_esc_and_ctrl_c_quit_but_esc_closes_the_help_first() {
        let start = State::default();
        let ctrl = |c| KeyEvent::new(KeyCode::Char(c), KeyModifiers::CONTROL);
        let help = press_keys(&start, &[KeyCode::Char('?')]);
        assert!(help.help);
        for state in [&start, &help] {
            assert_eq!(handle_key(state, press(KeyCode::Char('q')), EXTENT), Step::Quit);
            assert_eq!(handle_key(state, ctrl('c'), EXTENT), Step::Quit);
            assert_eq!(handle_key(state, ctrl('z'), EXTENT), Step::Suspend);
        }
        assert_eq!(handle_key(&start, press(KeyCode::Esc), EXTENT), Step::Quit);
        assert_eq!(press_keys(&help, &[KeyCode::Esc]), start);
    }

    #[test]
    fn p_key_toggles_pause() {
        let paused = press_keys(&State::default(), &[KeyCode::Char('p')]);
        assert!(paused.paused);
        assert_eq!(press_keys(&paused, &[KeyCode::Char('p')]), State::default());
        assert_eq!(press_keys(&paused, &[KeyCode::Char('x')]), paused);
    }
}
