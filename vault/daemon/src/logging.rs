//! The structured log on standard error.

use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

use crate::args::{LogFormat, LogLevel};

/// Initializes logging. Must be called only once.
pub(crate) fn start(format: LogFormat, log_level: LogLevel) {
    let level = match log_level {
        LogLevel::Error => LevelFilter::ERROR,
        LogLevel::Warn => LevelFilter::WARN,
        LogLevel::Info => LevelFilter::INFO,
        LogLevel::Debug => LevelFilter::DEBUG,
        LogLevel::Trace => LevelFilter::TRACE,
    };

    // Dependencies are noisy at the info level, so keep only their warnings.
    let dependency_level = level.min(LevelFilter::WARN);
    // openraft logs a clean shutdown as an error, and a single voter's election as a warning.
    // Everything important is available from its state, so show its logs only when debugging.
    let raft_level = if level >= LevelFilter::DEBUG { level } else { LevelFilter::OFF };
    let targets = Targets::new()
        .with_default(dependency_level)
        .with_target(coffer_raft::LOG_TARGET, raft_level)
        // This prefix matches `cofferd` and all of our crates.
        .with_target("coffer", level);

    let registry = tracing_subscriber::registry().with(targets);
    match format {
        LogFormat::Text => {
            let text_layer = fmt::layer().with_writer(std::io::stderr).with_ansi(false);
            registry.with(text_layer.with_target(false)).init();
        }
        LogFormat::Json => {
            registry.with(fmt::layer().json().with_writer(std::io::stderr)).init();
        }
    }
}
