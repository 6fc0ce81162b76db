//! In-memory buffer of recent log lines. It makes them available through the API, because stderr may only be accessible
//! on the host.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::{Arc, Mutex};

use tracing_subscriber::fmt::MakeWriter;

use super::log_tail::RotatingLog;

/// Capacity of the buffer, in bytes.
pub const RECENT_BYTES_MAX: usize = 1 << 20;

/// Clones share the buffer.
#[derive(Clone, Default)]
pub struct RecentLines(Arc<Mutex<LogLineBuffer>>);

#[derive(Default)]
struct LogLineBuffer {
    lines: VecDeque<Box<[u8]>>,
    bytes: usize,
    file: Option<RotatingLog>,
    /// The end of `file` before this process wrote to it.
    previous: String,
}

impl RecentLines {
    /// Also writes the lines to `file`, so that the next process has them as [`Self::previous`].
    pub fn persist(&self, file: RotatingLog) {
        let Ok(mut buffer) = self.0.lock() else { return };
        buffer.previous = strip_ansi(&file.tail().unwrap_or_default());
        if !buffer.previous.is_empty() && !buffer.previous.ends_with('\n') {
            buffer.previous.push('\n');
            let _ = file.append(b"\n");
        }
        let _ = buffer.lines.iter().try_for_each(|line| file.append(line));
        buffer.file = Some(file);
    }

    /// The last lines of earlier processes.
    pub fn previous(&self) -> String {
        self.0.lock().map(|buffer| buffer.previous.clone()).unwrap_or_default()
    }

    fn push(&self, line: &[u8]) {
        // Logging must not panic on a poisoned lock.
        let Ok(mut buffer) = self.0.lock() else { return };
        let line = &line[..line.len().min(RECENT_BYTES_MAX)];
        if let Some(file) = &buffer.file {
            // On a full disk, the line is only in memory.
            let _ = file.append(line);
        }
        buffer.bytes += line.len();
        buffer.lines.push_back(line.into());
        while buffer.bytes > RECENT_BYTES_MAX {
            let Some(oldest) = buffer.lines.pop_front() else { break };
            buffer.bytes -= oldest.len();
        }
    }

    /// The most recent complete lines that fit in `bytes_max`, oldest first.
    pub fn text(&self, bytes_max: usize) -> String {
        let Ok(buffer) = self.0.lock() else {
            return String::new();
        };
        let mut left = bytes_max;
        let fits = |line: &&[u8]| {
            let fits = line.len() <= left;
            left = left.saturating_sub(line.len());
            fits
        };
        let chosen: Vec<&[u8]> = buffer.lines.iter().rev().map(AsRef::as_ref).take_while(fits).collect();
        let bytes: Vec<u8> = chosen.into_iter().rev().flat_map(|line| line.iter().copied()).collect();
        strip_ansi(&String::from_utf8_lossy(&bytes))
    }
}

/// Removes ANSI color sequences.
fn strip_ansi(text: &str) -> String {
    let mut plain = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, after)) = rest.split_once("\x1b[") {
        plain.push_str(before);
        rest = after.split_once('m').map_or("", |(_, after)| after);
    }
    plain.push_str(rest);
    plain
}

impl<'a> MakeWriter<'a> for RecentLines {
    type Writer = RecentLinesWriter<'a>;

    fn make_writer(&'a self) -> Self::Writer {
        RecentLinesWriter(self)
    }
}

/// Appends each write as one line. The formatter writes a whole line per call.
pub struct RecentLinesWriter<'a>(&'a RecentLines);

impl Write for RecentLinesWriter<'_> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.0.push(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffer_retains_only_the_latest_lines() {
        let recent = RecentLines::default();
        let line = format!("{}\n", "x".repeat(1023));
        for number in 0..2000 {
            recent.push(format!("{number:04}{}", &line[4..]).as_bytes());
        }
        let text = recent.text(usize::MAX);
        assert_eq!(text.len(), RECENT_BYTES_MAX);
        assert!(text.starts_with("0976") && text.lines().last().is_some_and(|last| last.starts_with("1999")));
        assert_eq!(
            recent.text(2 * 1024 + 5).lines().count(),
            2,
            "only complete lines are returned"
        );
        assert_eq!(recent.text(0), "");
        recent.push(&vec![b'y'; 3 * RECENT_BYTES_MAX]);
        assert_eq!(recent.text(usize::MAX).len(), RECENT_BYTES_MAX);
    }

    #[test]
    fn ansi_colors_are_stripped() {
        assert_eq!(
            strip_ansi("\x1b[2mtime\x1b[0m \x1b[32m INFO\x1b[0m x\n"),
            "time  INFO x\n"
        );
        assert_eq!(strip_ansi("a\x1b[3"), "a");
    }
}
