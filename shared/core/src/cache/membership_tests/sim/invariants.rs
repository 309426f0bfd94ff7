//! Invariants that must hold at all times, and at the end.

use super::{Member, Run, Sim, View};

impl Sim {
    fn position_of_view(&self, view: &View) -> usize {
        self.views.iter().rposition(|one| one == view).unwrap_or(0)
    }

    /// Checks that no process holds a lease from a view before `view`.
    pub(super) fn check_no_lease_before(&mut self, view: &View, what: &str) {
        let least = self.position_of_view(view);
        for run in &self.runs {
            let theirs = run.standing.view();
            if run.standing.epoch(run.clock(self.now)).is_some()
                && self.position_of_view(theirs) < least
            {
                let text = format!(
                    "{what} {} while {}/{} has a lease by {}",
                    view.epoch,
                    run.standing.me().node,
                    run.standing.me().incarnation,
                    format_view(theirs),
                );
                self.broken = Some(text);
            }
        }
    }

    pub(super) fn check(&mut self) {
        let serving: Vec<View> = self
            .runs
            .iter()
            .filter(|run| run.standing.serving_epoch(run.clock(self.now)).is_some())
            .map(|run| run.standing.view().clone())
            .collect();
        self.served += u64::from(!serving.is_empty());
        for view in serving {
            self.check_no_lease_before(&view, "a node serves in");
        }
        // A node that reads the backing store directly must know of every node that uses
        // write-back.
        let leased = |run: &&Run| run.standing.epoch(run.clock(self.now)).is_some();
        let back = self.runs.iter().filter(leased).filter(|run| run.standing.me().writes_back);
        let back =
            back.map(|run| self.position_of_view(run.standing.view())).min().unwrap_or(usize::MAX);
        let blind = |run: &Run| {
            let view = run.standing.view();
            view.writes_through() && self.position_of_view(view) >= back
        };
        if self.runs.iter().filter(leased).any(blind) {
            self.broken = Some("a node reads past one that writes back".to_owned());
        }
    }

    /// Returns every view that was installed.
    pub(in super::super) fn views(&self) -> &[View] {
        &self.views
    }

    /// Returns the epoch of the view in which all processes are members and serve, if there is one.
    pub(in super::super) fn agreed_epoch(&self) -> Option<u64> {
        let view = self.runs.first()?.standing.view();
        let fine = |run: &Run| {
            run.standing.view() == view && run.standing.serving_epoch(run.clock(self.now)).is_some()
        };
        let all = view.members.len() == self.runs.len() && self.runs.iter().all(fine);
        all.then_some(view.epoch)
    }

    /// Returns the trace, followed by the state of each process.
    pub(in super::super) fn failure_report(&self) -> String {
        let stands = self.runs.iter().map(|run| {
            let clock = run.clock(self.now);
            let view = format_view(run.standing.view());
            let serves = run.standing.serving_epoch(clock);
            let me = run.standing.me();
            format!("{}/{} acts by {view}, serves {serves:?}", me.node, me.incarnation)
        });
        let lines: Vec<String> = self.trace.iter().cloned().chain(stands).collect();
        lines.join("\n")
    }
}

/// Formats a view on one line.
pub(super) fn format_view(view: &View) -> String {
    let names = |members: &[Member]| {
        let names = members.iter().map(|one| format!("{}/{}", one.node, one.incarnation));
        names.collect::<Vec<_>>().join(",")
    };
    format!("{}@{} [{}] -[{}]", view.epoch, view.run, names(&view.members), names(&view.silent))
}
