//! Logging setup: text or JSON output to stderr or a file, with a filter that can be changed at runtime.

use std::fs::{File, OpenOptions};
use std::io;
use std::path::PathBuf;
use std::sync::Mutex;

use tracing_subscriber::fmt::writer::MakeWriterExt as _;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{fmt, reload, EnvFilter, Layer as _, Registry};

use super::recent::RecentLines;

/// The default log filter.
pub const FILTER_DEFAULT: &str = "info,openraft=error";

/// Prefix of the final log line of a node that exits on a fatal error. `cluster status` searches for it.
pub const FATAL_MARK: &str = "holdfast ends:";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogFormat {
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

impl std::str::FromStr for LogFormat {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "text" => Ok(Self::Text),
            "json" => Ok(Self::Json),
            other => Err(format!("log format {other:?} is neither text nor json")),
        }
    }
}

#[derive(Clone, Debug)]
pub struct LogConfig {
    pub format: LogFormat,
    /// Uses `RUST_LOG` syntax: `info,cluster::raft=debug`.
    pub filter: String,
    /// File to append to. Defaults to stderr.
    pub file: Option<PathBuf>,
}

impl Default for LogConfig {
    fn default() -> Self {
        Self {
            format: LogFormat::Text,
            filter: FILTER_DEFAULT.into(),
            file: None,
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum LogError {
    #[error("log filter {filter:?}: {reason}")]
    Filter { filter: String, reason: String },
    #[error("log file {path}: {source}")]
    File { path: PathBuf, source: io::Error },
    /// Logging can only be initialized once per process.
    #[error("logging is already initialized")]
    AlreadyInitialized,
}

/// Changes the filter at runtime and provides recent log lines.
#[derive(Clone)]
pub struct LogHandle {
    filter: reload::Handle<EnvFilter, Registry>,
    recent: RecentLines,
}

impl LogHandle {
    pub fn lines(&self) -> RecentLines {
        self.recent.clone()
    }

    /// The last lines, up to `bytes_max` bytes of them.
    pub fn recent(&self, bytes_max: usize) -> String {
        self.recent.text(bytes_max)
    }

    /// # Errors
    /// `Filter` if the filter is invalid; the previous one stays in effect.
    pub fn set_filter(&self, filter: &str) -> Result<(), LogError> {
        let parsed = parse(filter)?;
        // Only fails if the subscriber was dropped, and it lives as long as the process.
        self.filter.reload(parsed).map_err(|e| LogError::Filter {
            filter: filter.to_owned(),
            reason: e.to_string(),
        })
    }
}

/// Initializes logging for the process.
///
/// # Errors
/// See [`LogError`]; logging stays unchanged.
pub fn init(config: &LogConfig) -> Result<LogHandle, LogError> {
    let (filter, handle) = reload::Layer::new(parse(&config.filter)?);
    let file = config.file.as_ref().map(open).transpose()?;
    // Use colors only on a terminal.
    let colours = file.is_none() && io::IsTerminal::is_terminal(&io::stderr());
    let writer = match file {
        Some(file) => fmt::writer::BoxMakeWriter::new(Mutex::new(file)),
        None => fmt::writer::BoxMakeWriter::new(io::stderr),
    };
    let recent = RecentLines::default();
    let writer = writer.and(recent.clone());
    let lines = match config.format {
        LogFormat::Text => fmt::layer().with_ansi(colours).with_writer(writer).boxed(),
        LogFormat::Json => fmt::layer().json().flatten_event(true).with_writer(writer).boxed(),
    };
    let subscriber = tracing_subscriber::registry().with(filter).with(lines);
    subscriber.try_init().map_err(|_| LogError::AlreadyInitialized)?;
    Ok(LogHandle { filter: handle, recent })
}

pub fn parse(filter: &str) -> Result<EnvFilter, LogError> {
    let bad = |reason: String| LogError::Filter {
        filter: filter.to_owned(),
        reason,
    };
    let mut parsed = EnvFilter::try_new(super::log_targets::translate(filter)).map_err(|e| bad(e.to_string()))?;
    for (library, directive) in MUTED_LIBRARIES {
        if !filter.contains(library) {
            let directive = directive.parse().map_err(|e| bad(format!("{e}")))?;
            parsed = parsed.add_directive(directive);
        }
    }
    Ok(parsed)
}

/// Libraries that log every malformed input, which would let a remote client flood the log. They are muted unless the
/// filter names them; rejections are counted in metrics instead.
const MUTED_LIBRARIES: [(&str, &str); 2] = [
    ("actix_http", "actix_http::h1::dispatcher=off"),
    ("rustls", "rustls::msgs=off"),
];

fn open(path: &PathBuf) -> Result<File, LogError> {
    let opened = OpenOptions::new().create(true).append(true).open(path);
    opened.map_err(|source| LogError::File {
        path: path.clone(),
        source,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_settings_fail_before_initialization() {
        let filter = LogConfig {
            filter: "info,=debug=x".into(),
            ..LogConfig::default()
        };
        assert!(matches!(init(&filter), Err(LogError::Filter { .. })));
        let file = LogConfig {
            file: Some("/proc/no/such/dir/log".into()),
            ..LogConfig::default()
        };
        assert!(matches!(init(&file), Err(LogError::File { .. })));
        assert!("xml".parse::<LogFormat>().is_err());
    }

    /// The only test that initializes logging, which is process-wide.
    #[test]
    fn lines_are_json_carry_their_trace_and_follow_the_filter() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.log");
        let config = LogConfig {
            format: LogFormat::Json,
            filter: "off".into(),
            file: Some(path.clone()),
        };
        let handle = init(&config).unwrap();
        tracing::error!(target: "logtest", "unseen");
        handle.set_filter("off,logtest=info").unwrap();
        assert!(handle.set_filter("=x=").is_err());
        tracing::info_span!(target: "logtest", "http", trace_id = "abc")
            .in_scope(|| tracing::info!(target: "logtest", shard = 3, "seen"));
        tracing::debug!(target: "logtest", "unseen");
        handle.set_filter("off").unwrap();
        tracing::error!(target: "logtest", "unseen");
        let text = std::fs::read_to_string(path).unwrap();
        let lines: Vec<serde_json::Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        assert_eq!(lines.len(), 1, "{text}");
        assert_eq!((&lines[0]["message"], &lines[0]["shard"]), (&"seen".into(), &3.into()));
        assert_eq!(lines[0]["span"]["trace_id"], "abc");
        assert_eq!(handle.recent(usize::MAX), text);
        assert!(matches!(init(&config), Err(LogError::AlreadyInitialized)));
    }
}
