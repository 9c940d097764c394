//! Watchers that look at every node whenever something changed. A thousand nodes make a thousand changes a second at
//! times, and a look at each of them for each of those would be a core's whole work.

use std::time::Duration;

use tokio::time::{Instant, sleep};

/// The longest pause, and so the longest that a change waits for its watcher.
const PAUSE_MAX: Duration = Duration::from_millis(250);
/// A watcher takes a tenth of one core at most.
const PAUSE_FOR_EACH: u32 = 9;

/// Measures a look.
pub struct Throttle(Instant);

impl Throttle {
    pub fn begin() -> Self {
        Self(Instant::now())
    }

    /// How long to rest after a look that ends now.
    pub fn end(self) -> Rest {
        Rest(pause(self.0.elapsed()))
    }
}

/// What is owed after a look.
#[must_use = "it is to be taken"]
pub struct Rest(Duration);

impl Rest {
    pub async fn take(self) {
        // A timer does not tell less apart.
        if self.0 >= Duration::from_millis(1) {
            sleep(self.0).await;
        }
    }
}

fn pause(took: Duration) -> Duration {
    took.saturating_mul(PAUSE_FOR_EACH).min(PAUSE_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_look_is_followed_by_a_longer_rest_up_to_a_bound() {
        let us = Duration::from_micros;
        assert_eq!(pause(us(0)), us(0));
        assert_eq!(pause(us(500)), us(4_500));
        assert_eq!(pause(Duration::MAX), PAUSE_MAX);
    }
}
