//! The trace of a run: a hash of every packet and log write with its time, and optionally a readable log.

use std::cell::Cell;
use std::fmt::{self, Write as _};
use std::io::{self, Write as _};

use tracing::field::{Field, Visit};
use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::coverage;
use crate::machine::network::{HostId, CLIENT_HOST};
use crate::machine::time::now_ms;

thread_local! {
    static HASH: Cell<u64> = const { Cell::new(0) };
    static IS_MUTED: Cell<bool> = const { Cell::new(false) };
    static HOST: Cell<HostId> = const { Cell::new(CLIENT_HOST) };
}

/// Adds an event at `place`, such as a socket or an offset, to the hash.
pub fn hash(place: u64, bytes: &[u8]) {
    HASH.set(xxh3_64_with_seed(bytes, HASH.get() ^ place ^ now_ms().rotate_left(32)));
}

pub fn current_hash() -> u64 {
    HASH.get()
}

/// Attributes the following log lines to `host`.
pub fn set_host(host: HostId) {
    HOST.set(host);
}

/// Discards what `body` logs, such as the destructors of a killed process.
pub fn without_logs(body: impl FnOnce()) {
    IS_MUTED.set(true);
    body();
    IS_MUTED.set(false);
}

/// Prints log lines with their simulated time and host, and records the nodes' messages as coverage.
///
/// `tracing-subscriber` is not used, because it creates hash maps. That would change the keys of all later ones, so
/// printing a trace would change the run.
pub struct TraceSubscriber {
    /// The most detailed level to print.
    pub printed: LevelFilter,
}

impl Subscriber for TraceSubscriber {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        // openraft logs every election and every unreachable peer at levels up to `error`.
        let level = match metadata.target().starts_with("openraft") {
            true if *metadata.level() <= Level::INFO => Level::DEBUG,
            true => Level::TRACE,
            false => *metadata.level(),
        };
        metadata.is_event() && level <= self.printed.max(LevelFilter::INFO)
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(self.printed.max(LevelFilter::INFO))
    }

    fn event(&self, event: &Event<'_>) {
        if IS_MUTED.get() {
            return;
        }
        let (metadata, mut line) = (event.metadata(), LogLine::default());
        event.record(&mut line);
        let (level, target) = (*metadata.level(), metadata.target());
        if level <= Level::INFO && HOST.get() != CLIENT_HOST && !target.starts_with("openraft") {
            coverage::count(&format!(
                "log: {}",
                line.message.replace(|c: char| c.is_ascii_digit(), "#")
            ));
        }
        if level <= self.printed {
            let host = match HOST.get() {
                CLIENT_HOST => "clients".to_owned(),
                node => format!("node {node}"),
            };
            let seconds = now_ms() as f64 / 1000.0;
            // The reader may have closed the pipe.
            let _ = writeln!(
                io::stderr(),
                "{seconds:8.3} {host:7} {level:5} {}{}",
                line.message,
                line.fields
            );
        }
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}

#[derive(Default)]
struct LogLine {
    message: String,
    fields: String,
}

impl Visit for LogLine {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        // Writing to a string cannot fail.
        let _ = match field.name() {
            "message" => write!(self.message, "{value:?}"),
            name => write!(self.fields, " {name}={value:?}"),
        };
    }
}
