//! Progress bars and spinners on stderr, if it is a terminal.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use super::Output;

/// Creates a spinner with a message. It is hidden if progress output is disabled.
pub(crate) fn spinner(out: &Output, text: String) -> ProgressBar {
    let bar = hide_if_disabled(out, ProgressBar::new_spinner());
    if let Ok(style) = ProgressStyle::with_template("{spinner} {msg} {elapsed}") {
        bar.set_style(style);
    }
    bar.set_message(text);
    if out.is_progress_enabled() {
        bar.enable_steady_tick(Duration::from_millis(120));
    }
    bar
}

/// Awaits `wait` while showing `text` in a spinner. If spinners are disabled, prints `text` once
/// after a second instead, unless `is_silent` is set.
pub(crate) async fn wait_with_spinner<T>(
    out: &Output,
    text: String,
    is_silent: bool,
    wait: impl Future<Output = T>,
) -> T {
    const NOTE_DELAY: Duration = Duration::from_secs(1);
    out.print_verbose(&text);
    let bar = spinner(out, text.clone());
    let mut wait = std::pin::pin!(wait);
    let end = tokio::time::timeout(NOTE_DELAY, &mut wait).await.ok();
    if end.is_none() && !(is_silent || out.is_progress_enabled() || out.is_verbose()) {
        out.note_in_background(text);
    }
    let end = match end {
        Some(end) => end,
        None => wait.await,
    };
    bar.finish_and_clear();
    end
}

/// Creates a progress bar that counts up to `total` bytes.
pub(crate) fn bytes(out: &Output, total: u64, text: String) -> ProgressBar {
    styled_bar(out, total, "{msg} [{bar:30}] {bytes}/{total_bytes} {binary_bytes_per_sec}", text)
}

/// Creates a progress bar that counts up to `total` steps.
pub(crate) fn step_progress_bar(out: &Output, total: u64, text: String) -> ProgressBar {
    styled_bar(out, total, "{msg} [{bar:30}] {pos}/{len}", text)
}

/// Creates a progress bar that runs for the duration `total`.
pub(crate) fn time_progress_bar(out: &Output, total: Duration, text: String) -> ProgressBar {
    styled_bar(
        out,
        super::human::millis(total),
        "{prefix} [{bar:30}] {elapsed} {msg}",
        String::new(),
    )
    .with_prefix(text)
}

fn styled_bar(out: &Output, total: u64, template: &str, text: String) -> ProgressBar {
    let bar = hide_if_disabled(out, ProgressBar::new(total));
    if let Ok(style) = ProgressStyle::with_template(template) {
        bar.set_style(style.progress_chars("=> "));
    }
    bar.set_message(text);
    bar
}

fn hide_if_disabled(out: &Output, bar: ProgressBar) -> ProgressBar {
    if !out.is_progress_enabled() {
        bar.set_draw_target(ProgressDrawTarget::hidden());
    }
    bar
}
