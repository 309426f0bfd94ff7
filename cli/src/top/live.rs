//! The live view. It fetches data while it draws, so that a node that hangs delays only its own
//! part.

use std::cell::Cell;
use std::time::Duration;

use dsync_ops::node::NodeRef;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::time::{Instant, Interval, MissedTickBehavior};

use crate::ctx::Ctx;
use crate::error::Result;
use crate::exit::Exit;
use crate::signals::{Signals, exit_code_for_signal};
use crate::{cache, queue};

use super::args::Top;
use super::screen::{Event, Screen, State, Step, handle_key};
use super::{Fetched, PartUpdate, Sample, fetch};

/// Maximum number of updates that wait to be drawn.
const UPDATE_QUEUE_CAPACITY: usize = 4;
/// Minimum time between two runs of the doctor, which makes every node test its connections.
const DOCTOR_INTERVAL: Duration = Duration::from_secs(10);

/// Runs the live view until the user quits or a signal arrives.
pub(super) async fn run(args: &Top, ctx: &Ctx) -> Result<Exit> {
    let mut signals = Signals::listen_for_termination()?;
    let paused = Cell::new(false);
    let (updates, inbox) = channel(UPDATE_QUEUE_CAPACITY);
    let looking = FetchContext { ctx, interval: args.interval, paused: &paused, updates };
    let mut screen = Screen::open(ctx.out.is_colored())?;
    let state = State::new(args.view.unwrap_or_default());
    tokio::select! {
        // Closing the terminal sends a signal, and drawing fails too. Report the signal.
        biased;
        signal = signals.next_ending() => Ok(exit_code_for_signal(signal)),
        exit = draw(&mut screen, state, inbox, &paused) => exit,
        () = looking.poll_all() => Ok(Exit::Done),
    }
}

/// Draws the latest data on the screen, and handles key presses.
async fn draw(
    screen: &mut Screen,
    mut state: State,
    mut inbox: Receiver<PartUpdate>,
    paused: &Cell<bool>,
) -> Result<Exit> {
    let mut sample = Sample::default();
    loop {
        let extent = screen.draw(&sample, &state)?;
        let event = tokio::select! {
            Some(updates) = inbox.recv() => {
                // An update may arrive just after the view was paused.
                if !state.paused {
                    sample.apply_update(updates);
                }
                continue;
            }
            event = screen.next_event() => event?,
        };
        match event {
            Event::Resized => {}
            Event::Suspend => screen.suspend()?,
            Event::Key(key) => match handle_key(&state, key, extent) {
                Step::Go(next) => state = next,
                Step::Suspend => screen.suspend()?,
                Step::Quit => return Ok(Exit::Done),
            },
        }
        paused.set(state.paused);
    }
}

fn timer(period: Duration) -> Interval {
    let mut pace = tokio::time::interval(period);
    pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
    pace
}

/// The state shared by the loops that fetch the data for each view.
struct FetchContext<'a> {
    ctx: &'a Ctx,
    interval: Duration,
    paused: &'a Cell<bool>,
    updates: Sender<PartUpdate>,
}

impl FetchContext<'_> {
    /// Fetches each part independently, so that a slow one does not delay the others.
    async fn poll_all(&self) {
        tokio::join!(
            Box::pin(self.poll_cluster()),
            Box::pin(self.poll_locks()),
            Box::pin(self.poll_queues()),
            Box::pin(self.poll_caches()),
            Box::pin(self.poll_usage()),
            Box::pin(self.poll_doctor()),
        );
    }

    async fn poll_cluster(&self) {
        let endpoints = self.ctx.settings.endpoints.iter();
        let known = endpoints.map(|one| NodeRef { node: None, role: None, address: one.clone() });
        let mut known: Vec<NodeRef> = known.collect();
        let mut pace = self.refresh_timer();
        while let Some(ctx) = self.next_refresh(&mut pace).await {
            let found = fetch::cluster(&ctx, &known).await;
            if let Ok(cluster) = &found
                && cluster.nodes.iter().any(|one| one.answer.is_ok())
            {
                known = cluster.nodes.iter().map(|one| one.known.clone()).collect();
            }
            self.send_update(PartUpdate::Cluster(Fetched::now(found))).await;
        }
    }

    async fn poll_locks(&self) {
        let mut pace = self.refresh_timer();
        while let Some(ctx) = self.next_refresh(&mut pace).await {
            self.send_update(PartUpdate::Locks(Fetched::now(fetch::fetch_locks(&ctx).await))).await;
        }
    }

    async fn poll_queues(&self) {
        let mut pace = self.refresh_timer();
        let mut before = queue::stats::PreviousSample::default();
        while let Some(ctx) = self.next_refresh(&mut pace).await {
            let mut found = fetch::fetch_queues(&ctx).await;
            if let Ok(queues) = &mut found {
                queues.rates = before.update_and_compute_rates(&queues.items, Instant::now());
            }
            self.send_update(PartUpdate::Queues(Fetched::now(found))).await;
        }
    }

    async fn poll_caches(&self) {
        let mut pace = self.refresh_timer();
        let mut before = cache::stats::PreviousSample::default();
        while let Some(ctx) = self.next_refresh(&mut pace).await {
            let mut found = Box::pin(fetch::fetch_caches(&ctx)).await;
            if let Ok(caches) = &mut found {
                caches.rates = before.update_and_compute_rates(&caches.nodes, Instant::now());
            }
            self.send_update(PartUpdate::Caches(Fetched::now(found))).await;
        }
    }

    async fn poll_usage(&self) {
        let mut pace = self.refresh_timer();
        while let Some(ctx) = self.next_refresh(&mut pace).await {
            self.send_update(PartUpdate::Usage(Fetched::now(fetch::fetch_usage(&ctx).await))).await;
        }
    }

    async fn poll_doctor(&self) {
        let mut pace = timer(self.interval.max(DOCTOR_INTERVAL));
        while let Some(ctx) = self.next_refresh(&mut pace).await {
            self.send_update(PartUpdate::Diagnosis(fetch::diagnose(&ctx).await)).await;
        }
    }

    fn refresh_timer(&self) -> Interval {
        timer(self.interval)
    }

    /// Waits for the next refresh. Each one has its own client, so that it is not affected by an
    /// earlier connection to a node that hangs.
    async fn next_refresh(&self, pace: &mut Interval) -> Option<Ctx> {
        loop {
            pace.tick().await;
            if self.updates.is_closed() {
                return None;
            }
            if !self.paused.get() {
                return Some(self.ctx.fresh_copy());
            }
        }
    }

    /// Sends an update to the screen. A closed channel is ignored here, and ends the loop at the
    /// next refresh.
    async fn send_update(&self, updates: PartUpdate) {
        self.updates.send(updates).await.unwrap_or_default();
    }
}
