//! Checks the history of a collection that is used as a queue of unique elements.
//!
//! Times come from one logical clock. An element is the time at which its push began, so a list and
//! a sorted set with that score must both keep elements in the order of pushes that do not overlap.

use std::collections::{BTreeMap, BTreeSet};

/// What a client has learned from one command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// The push was acknowledged.
    Pushed,
    /// The push may take effect at any later time.
    PerhapsPushed,
    /// The pop returned this element.
    Popped(u64),
    /// The pop may take effect at any later time.
    PerhapsPopped,
    /// The collection had these elements. A pop that returns nothing also counts as a read.
    Read(Vec<u64>),
}

/// A command that was not refused.
#[derive(Debug, Clone)]
pub struct Operation {
    /// When the client began it.
    pub begin: u64,
    /// When the client had the reply, or gave up.
    pub end: u64,
    /// The outcome.
    pub event: Event,
}

/// What the whole history shows of one element.
#[derive(Debug, Clone, Copy)]
struct Element {
    /// The earliest time by which it was certainly pushed.
    pushed_by: u64,
    /// The latest time at which it was certainly not popped yet.
    present_at: u64,
    /// When its pop ended, if one has returned it.
    popped_by: Option<u64>,
}

impl Operation {
    fn elements(&self) -> &[u64] {
        match &self.event {
            Event::Popped(element) => std::slice::from_ref(element),
            Event::Read(elements) => elements,
            Event::Pushed | Event::PerhapsPushed | Event::PerhapsPopped => &[],
        }
    }
}

/// Describes what no single queue could have done. The history should end with a read, which finds
/// lost elements.
pub fn violations(history: &[Operation]) -> Vec<String> {
    let mut found = Vec::new();
    let elements = trace_elements(history, &mut found);
    let unknown_pops: Vec<_> =
        history.iter().filter(|it| it.event == Event::PerhapsPopped).collect();
    for operation in history {
        let Operation { begin, end, event } = operation;
        // The elements that were pushed before this time must be in the reply, or be gone.
        let horizon = match event {
            Event::Read(_) => *begin,
            Event::Popped(element) => *element,
            Event::Pushed | Event::PerhapsPushed | Event::PerhapsPopped => continue,
        };
        let mut report = |what: String| found.push(format!("from {begin} to {end}: {what}"));
        let (mut seen, mut newest) = (BTreeSet::new(), 0);
        for (id, element) in operation.elements().iter().filter_map(|it| elements.get_key_value(it))
        {
            if !seen.insert(id) || element.popped_by.is_some_and(|at| at < *begin) {
                report(format!("{id} is repeated, or was popped before"));
            }
            if element.pushed_by < newest {
                report(format!("{id} is behind {newest}"));
            }
            newest = newest.max(*id);
        }
        let mut allowance = unknown_pops.iter().filter(|pop| pop.begin < *end).count();
        for (id, element) in &elements {
            let may_be_popped = element.present_at < *end;
            if element.pushed_by > horizon
                || (may_be_popped && element.popped_by.is_some())
                || seen.contains(id)
            {
                continue;
            }
            match allowance.checked_sub(1).filter(|_| may_be_popped) {
                Some(left) => allowance = left,
                None => report(format!("{id} is missing")),
            }
        }
    }
    found
}

fn trace_elements(history: &[Operation], found: &mut Vec<String>) -> BTreeMap<u64, Element> {
    let pushed = |Operation { begin, end, event }: &Operation| {
        let pushed_by = if *event == Event::Pushed { *end } else { u64::MAX };
        matches!(event, Event::Pushed | Event::PerhapsPushed)
            .then_some((*begin, Element { pushed_by, present_at: *begin, popped_by: None }))
    };
    let mut elements: BTreeMap<_, _> = history.iter().filter_map(pushed).collect();
    for operation in history {
        for id in operation.elements() {
            let Some(element) = elements.get_mut(id).filter(|_| *id < operation.end) else {
                found.push(format!("{id} was not pushed by {}", operation.end));
                continue;
            };
            element.pushed_by = element.pushed_by.min(operation.end);
            element.present_at = element.present_at.max(operation.begin);
            if matches!(operation.event, Event::Popped(_))
                && element.popped_by.replace(operation.end).is_some()
            {
                found.push(format!("{id} was popped twice"));
            }
        }
    }
    elements
}
