//! The state of the user interface, and how keys change it. Pure.

use std::collections::BTreeMap;

use crossterm::event::{KeyCode, KeyEvent, KeyModifiers};

use crate::top::args::Tab;

/// What determines the screen, besides the data.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct State {
    pub(crate) tab: Tab,
    /// The view is paused.
    pub(crate) paused: bool,
    /// The help is shown.
    pub(crate) help: bool,
    pub(super) cursors: BTreeMap<Tab, Cursor>,
}

/// The position in a view.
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

/// The effect of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step {
    /// Continue with this state.
    Go(State),
    /// Suspend the program.
    Suspend,
    /// Quit.
    Quit,
}

impl State {
    /// The initial state, with this view.
    pub(crate) fn new(tab: Tab) -> Self {
        Self { tab, ..Self::default() }
    }

    /// The position in the current view.
    pub(crate) fn place(&self) -> Cursor {
        self.cursors.get(&self.tab).copied().unwrap_or_default()
    }

    fn at(mut self, place: Cursor) -> Self {
        self.cursors.insert(self.tab, place);
        self
    }

    fn to(self, tab: Tab) -> Self {
        Self { tab, ..self }
    }

    /// Moves by this many views, and wraps around.
    fn turn(self, by: usize) -> Self {
        let tab = Tab::ALL.into_iter().cycle().skip_while(|tab| *tab != self.tab).nth(by);
        self.to(tab.unwrap_or_default())
    }
}

impl Extent {
    /// The maximum number of rows above the first visible one.
    pub(super) fn last(self) -> usize {
        self.rows.saturating_sub(self.page)
    }
}

/// The effect of a key on a state.
#[expect(clippy::wildcard_enum_match_arm, reason = "a keyboard has more keys than are used here")]
pub(crate) fn step(state: &State, key: KeyEvent, extent: Extent) -> Step {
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
    let place = state.place();
    let above = place.above.min(extent.last());
    let scrolled = |above: usize| Cursor { above: above.min(extent.last()), ..place };
    Step::Go(match key.code {
        KeyCode::Esc => return Step::Quit,
        KeyCode::Char('?') => State { help: true, ..state },
        KeyCode::Char('p') => State { paused: !state.paused, ..state },
        KeyCode::Char('s') => {
            let next = place.sort.map_or(0, |column| column + 1);
            let sort = Some(next).filter(|next| *next < extent.columns);
            state.at(Cursor { sort, above: 0 })
        }
        KeyCode::Char('1') => state.to(Tab::Cluster),
        KeyCode::Char('2') => state.to(Tab::Locks),
        KeyCode::Char('3') => state.to(Tab::Queues),
        KeyCode::Char('4') => state.to(Tab::Cache),
        KeyCode::Tab => state.turn(1),
        KeyCode::BackTab => state.turn(Tab::ALL.len() - 1),
        KeyCode::Up => state.at(scrolled(above.saturating_sub(1))),
        KeyCode::Down => state.at(scrolled(above + 1)),
        KeyCode::PageUp => state.at(scrolled(above.saturating_sub(extent.page))),
        KeyCode::PageDown => state.at(scrolled(above + extent.page)),
        KeyCode::Home => state.at(scrolled(0)),
        KeyCode::End => state.at(scrolled(extent.last())),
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

    fn after(state: &State, keys: &[KeyCode]) -> State {
        keys.iter().fold(state.clone(), |state, key| match step(&state, press(*key), EXTENT) {
            Step::Go(next) => next,
            end @ (Step::Suspend | Step::Quit) => panic!("{key:?}: {end:?}"),
        })
    }

    #[test]
    fn views_are_reached_by_their_number_and_in_a_circle() {
        let start = State::new(Tab::Locks);
        for (keys, tab) in [
            (&[KeyCode::Char('1')][..], Tab::Cluster),
            (&[KeyCode::Char('4')], Tab::Cache),
            (&[KeyCode::Tab], Tab::Queues),
            (&[KeyCode::Tab, KeyCode::Tab, KeyCode::Tab], Tab::Cluster),
            (&[KeyCode::BackTab], Tab::Cluster),
            (&[KeyCode::BackTab, KeyCode::BackTab], Tab::Cache),
        ] {
            assert_eq!(after(&start, keys).tab, tab, "{keys:?}");
        }
    }

    #[test]
    fn scrolling_ends_where_the_rows_do() {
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
            assert_eq!(after(&start, keys).place().above, above, "{keys:?}");
        }
        // Rows may have gone since: one key up is one row up from what is seen.
        let end = after(&start, &[KeyCode::End]);
        let fewer = Extent { rows: 13, ..EXTENT };
        let Step::Go(up) = step(&end, press(KeyCode::Up), fewer) else { panic!("it goes on") };
        assert_eq!(up.place().above, 2);
    }

    #[test]
    fn each_view_keeps_its_place_and_its_order() {
        let sorted = after(&State::default(), &[KeyCode::Char('s'), KeyCode::Down]);
        assert_eq!(sorted.place(), Cursor { above: 1, sort: Some(0) });
        let elsewhere = after(&sorted, &[KeyCode::Char('2')]);
        assert_eq!(elsewhere.place(), Cursor::default());
        assert_eq!(after(&elsewhere, &[KeyCode::Char('1')]).place(), sorted.place());
        let s = KeyCode::Char('s');
        assert_eq!(after(&sorted, &[s]).place(), Cursor { above: 0, sort: Some(1) });
        assert_eq!(after(&sorted, &[s, s]).place().sort, None, "the view's own order again");
    }

    #[test]
    fn q_and_esc_and_ctrl_c_end_it_and_esc_closes_the_help_first() {
        let start = State::default();
        let ctrl = |c| KeyEvent::new(KeyCode::Char(c), KeyModifiers::CONTROL);
        let help = after(&start, &[KeyCode::Char('?')]);
        assert!(help.help);
        for state in [&start, &help] {
            assert_eq!(step(state, press(KeyCode::Char('q')), EXTENT), Step::Quit);
            assert_eq!(step(state, ctrl('c'), EXTENT), Step::Quit);
            assert_eq!(step(state, ctrl('z'), EXTENT), Step::Suspend);
        }
        assert_eq!(step(&start, press(KeyCode::Esc), EXTENT), Step::Quit);
        assert_eq!(after(&help, &[KeyCode::Esc]), start);
    }

    #[test]
    fn p_stops_the_picture_and_lets_it_go_on() {
        let paused = after(&State::default(), &[KeyCode::Char('p')]);
        assert!(paused.paused);
        assert_eq!(after(&paused, &[KeyCode::Char('p')]), State::default());
        assert_eq!(after(&paused, &[KeyCode::Char('x')]), paused);
    }
}
