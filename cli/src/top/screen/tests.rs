//! Snapshot tests of whole screens at several sizes, from fixed data.

use ratatui::Terminal;
use ratatui::backend::TestBackend;

use crate::top::args::Tab;
use crate::top::view::sample;
use crate::top::{Cluster, Sample};
use dsync_ops::node::NodeReply;

use super::draw::draw_screen;
use super::state::{Extent, State};
use super::terminal::paint;

const SIZES: [(u16, u16); 3] = [(80, 16), (120, 20), (20, 5)];

fn draw(sample: &Sample, state: &State, (width, height): (u16, u16)) -> String {
    let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
    let mut extent = Extent::default();
    terminal.draw(|frame| extent = paint(frame, sample, state, true)).unwrap();
    assert!(extent.page < usize::from(height), "{extent:?}");
    terminal.backend().to_string()
}

fn assert_screen_snapshot(name: &str, sample: &Sample, state: &State) {
    for size in SIZES {
        let name = format!("{name}-{}x{}", size.0, size.1);
        insta::with_settings!({ prepend_module_to_snapshot => false, omit_expression => true }, {
            insta::assert_snapshot!(name, draw(sample, state, size));
        });
    }
}

#[test]
fn every_view_matches_its_snapshot_at_every_size() {
    for tab in Tab::ALL {
        assert_screen_snapshot(tab.as_str(), &sample::sample(), &State::new(tab));
    }
}

#[test]
fn screens_without_data_explain_why() {
    assert_screen_snapshot("nobody", &sample::unreachable_cluster_sample(), &State::default());
    assert_screen_snapshot("not-yet", &Sample::default(), &State::default());
    let none = Cluster { nodes: Vec::new(), groups: Vec::new(), processes: Vec::new() };
    let empty = Sample { cluster: Some(sample::fetched(Ok(none))), ..Sample::default() };
    assert_screen_snapshot("no-nodes", &empty, &State::default());
}

#[test]
fn hint_for_an_unresponsive_node_is_shown_in_full() {
    let mut sample = sample::sample();
    let cluster = sample.cluster.as_mut().unwrap().found.as_mut().unwrap();
    let silent = dsync_core::Fault::unavailable("no answer").hint("word ".repeat(20) + "the end");
    cluster.nodes.first_mut().unwrap().answer = Err(silent);
    assert!(draw(&sample, &State::default(), (80, 24)).contains("word the end"));
}

#[test]
fn help_screen_replaces_the_table() {
    assert_screen_snapshot(
        "help",
        &sample::sample(),
        &State { help: true, paused: true, ..State::default() },
    );
}

#[test]
fn drawing_never_exceeds_the_height_of_tiny_terminals() {
    for size in [(1, 1), (1, 40), (200, 1), (3, 2), (0, 0)] {
        for tab in Tab::ALL {
            let (lines, _) = draw_screen(&sample::sample(), &State::new(tab), size, true);
            assert!(lines.len() <= size.1, "{size:?}: {lines:?}");
        }
    }
}

#[test]
fn control_characters_in_node_replies_are_escaped() {
    let mut sample = sample::sample();
    let cluster = sample.cluster.as_mut().unwrap().found.as_mut().unwrap();
    let Some(NodeReply { answer: Ok(info), .. }) = cluster.nodes.first_mut() else {
        panic!("no node")
    };
    info.problems = vec!["\u{1b}]0;owned\u{7}".to_owned()];
    let text = draw(&sample, &State::default(), (120, 40));
    assert!(!text.contains(['\u{1b}', '\u{7}']) && text.contains("\\u{1b}]0;owned"), "{text}");
}
