//! Throttles watchers that scan every node on each change. A thousand nodes can produce a thousand
//! changes a second, and a full scan for each would occupy a whole core.

use std::time::Duration;

use tokio::time::{Instant, sleep};

/// The maximum pause, which bounds how long a change waits for its watcher.
const PAUSE_MAX: Duration = Duration::from_millis(250);
/// The ratio of pause to work, which limits a watcher to a tenth of a core.
const PAUSE_RATIO: u32 = 9;

/// A timer for one scan.
pub struct Throttle(Instant);

impl Throttle {
    pub fn begin() -> Self {
        Self(Instant::now())
    }

    /// Stops the timer and returns the pause that should follow the scan.
    pub fn end(self) -> Cooldown {
        Cooldown(cooldown_duration(self.0.elapsed()))
    }
}

/// The pause that must follow a scan.
#[must_use = "call `take` to pause"]
pub struct Cooldown(Duration);

impl Cooldown {
    pub async fn wait(self) {
        // Skip shorter pauses, because the timer's resolution is one millisecond.
        if self.0 >= Duration::from_millis(1) {
            sleep(self.0).await;
        }
    }
}

fn cooldown_duration(elapsed: Duration) -> Duration {
    elapsed.saturating_mul(PAUSE_RATIO).min(PAUSE_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_is_proportional_to_work_and_capped() {
        let us = Duration::from_micros;
        assert_eq!(cooldown_duration(us(0)), us(0));
        assert_eq!(cooldown_duration(us(500)), us(4_500));
        assert_eq!(cooldown_duration(Duration::MAX), PAUSE_MAX);
    }
}
