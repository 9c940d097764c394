//! The progress display for long operations. On a terminal, it redraws a single line. In a pipe, it
//! prints a new line for each change.

use std::io;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use crate::out;

const REDRAW_INTERVAL: Duration = Duration::from_millis(120);
const SPINNER: &str = "{spinner} {msg}";
const BAR: &str = "{spinner} [{bar:12}] {msg}";

/// Returns the progress bar that is currently on the screen, if any. It must be hidden while other
/// output is printed.
fn visible_bar() -> MutexGuard<'static, Option<ProgressBar>> {
    static VISIBLE: Mutex<Option<ProgressBar>> = Mutex::new(None);
    VISIBLE.lock().expect("no holder of this lock panics")
}

/// Runs `print` with the progress display hidden, and then redraws the display below its output.
pub(crate) fn suspend<T>(print: impl FnOnce() -> T) -> T {
    let bar = visible_bar().clone();
    match bar {
        Some(bar) => bar.suspend(print),
        None => print(),
    }
}

/// A progress display. It appears with its first message, and is erased when it is dropped.
pub(crate) struct ProgressLine {
    bar: ProgressBar,
    uses_stdout: bool,
    message: String,
}

impl ProgressLine {
    /// Creates a display on standard output, which is where Docker's commands report progress.
    pub(crate) fn on_stdout() -> Self {
        Self::new(ProgressDrawTarget::stdout(), true)
    }

    pub(crate) fn on_stderr() -> Self {
        Self::new(ProgressDrawTarget::stderr(), false)
    }

    fn new(target: ProgressDrawTarget, uses_stdout: bool) -> Self {
        let bar = ProgressBar::with_draw_target(None, target).with_style(style(SPINNER));
        Self { bar, uses_stdout, message: String::new() }
    }

    pub(crate) fn is_on_terminal(&self) -> bool {
        !self.bar.is_hidden()
    }

    /// Sets the progress bar to `done / total`. The bar never moves backward.
    pub(crate) fn advance(&self, done: u64, total: u64) {
        let percent = done.saturating_mul(100).checked_div(total).unwrap_or(100);
        self.bar.set_style(style(BAR));
        self.bar.set_length(100);
        self.bar.set_position(percent.max(self.bar.position()));
    }

    pub(crate) fn show(&mut self, message: &str) -> io::Result<()> {
        if message == self.message {
            return Ok(());
        }
        message.clone_into(&mut self.message);
        if self.is_on_terminal() {
            self.bar.set_message(out::printable(message));
            if visible_bar().replace(self.bar.clone()).is_none() {
                self.bar.enable_steady_tick(REDRAW_INTERVAL);
            }
        } else if self.uses_stdout {
            out::line(message)?;
        } else {
            out::error_line(message);
        }
        Ok(())
    }
}

impl Drop for ProgressLine {
    fn drop(&mut self) {
        *visible_bar() = None;
        self.bar.finish_and_clear();
    }
}

fn style(template: &str) -> ProgressStyle {
    let style = ProgressStyle::with_template(template).expect("the templates are valid");
    style.progress_chars("=> ").tick_chars("-\\|/ ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bar_never_moves_backward() {
        let line = ProgressLine::new(ProgressDrawTarget::hidden(), false);
        for (done, total, expected) in [(1, 4, 25), (3, 4, 75), (3, 6, 75), (6, 6, 100)] {
            line.advance(done, total);
            assert_eq!(line.bar.position(), expected, "{done}/{total}");
        }
    }
}
