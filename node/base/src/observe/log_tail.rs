//! Log files of bounded size, and the last lines of a log in a form that is safe to send and to print.

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

/// The size of a tail. As JSON it is at most twice as large.
pub const TAIL_BYTES_MAX: usize = 48 * 1024;
/// The size of each of the two files of a log.
const FILE_BYTES_MAX: u64 = 1 << 20;
const LINE_BYTES_MAX: usize = 4 * 1024;
const TOKEN_PREFIX: &str = "hft-";
/// Shorter text after the prefix is not a secret.
const TOKEN_CHARS_MIN: usize = 24;

/// A log in two files, which only their owner can read.
#[derive(Clone, Debug)]
pub struct RotatingLog {
    pub current: PathBuf,
    pub older: PathBuf,
}

impl RotatingLog {
    pub fn append(&self, bytes: &[u8]) -> io::Result<()> {
        if fs::metadata(&self.current).is_ok_and(|it| it.len() + bytes.len() as u64 > FILE_BYTES_MAX) {
            fs::rename(&self.current, &self.older)?;
        }
        let file = File::options()
            .create(true)
            .append(true)
            .mode(0o600)
            .open(&self.current);
        file?.write_all(bytes)
    }

    /// The last lines of both files that fit in [`TAIL_BYTES_MAX`]. Empty if nothing has been written.
    pub fn tail(&self) -> io::Result<String> {
        let current = read_end(&self.current, TAIL_BYTES_MAX)?;
        let bytes = [read_end(&self.older, TAIL_BYTES_MAX - current.len())?, current].concat();
        let text = String::from_utf8_lossy(&bytes);
        Ok(match text.split_once('\n') {
            Some((_, complete)) if bytes.len() == TAIL_BYTES_MAX && !complete.is_empty() => complete.to_owned(),
            _ => text.into_owned(),
        })
    }
}

/// The last `count` lines, as far as they fit in [`TAIL_BYTES_MAX`]. Control characters are escaped, API tokens are
/// redacted, and long lines are cut.
pub fn printable_tail(text: &str, count: usize) -> String {
    let (mut lines, mut bytes) = (Vec::new(), 0);
    for line in text.lines().rev().take(count).map(printable_line) {
        bytes += line.len();
        if bytes > TAIL_BYTES_MAX {
            break;
        }
        lines.push(line);
    }
    lines.into_iter().rev().collect()
}

/// With its line break.
fn printable_line(line: &str) -> String {
    let mut printable = String::new();
    for c in without_tokens(line).chars() {
        if printable.len() >= LINE_BYTES_MAX {
            printable.push('…');
            break;
        }
        // These separate lines, or change the direction of the text.
        let is_format =
            matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        if is_format || (c.is_control() && c != '\t') {
            printable.extend(c.escape_unicode());
        } else {
            printable.push(c);
        }
    }
    printable + "\n"
}

/// Redacts the API tokens in a line.
pub fn without_tokens(line: &str) -> String {
    let mut parts = line.split(TOKEN_PREFIX);
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let rest = part.trim_start_matches(|c: char| c.is_ascii_hexdigit() || c == '-');
        if part.len() - rest.len() >= TOKEN_CHARS_MIN {
            text.extend([TOKEN_PREFIX, "[redacted]", rest]);
        } else {
            text.extend([TOKEN_PREFIX, part]);
        }
    }
    text
}

fn read_end(path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
    let mut file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        opened => opened?,
    };
    let start = file.metadata()?.len().saturating_sub(bytes_max as u64);
    file.seek(SeekFrom::Start(start))?;
    let mut bytes = Vec::new();
    file.take(bytes_max as u64).read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tail_is_printable_and_has_no_token() {
        let token = format!("token hft-0a1b-{} of hft-1", "c".repeat(64));
        for (text, expected) in [
            ("a\nb\r\nc", "b\nc\n"),
            ("\x1b[2J\tx\ry\u{9b}\u{202e}", "\\u{1b}[2J\tx\\u{d}y\\u{9b}\\u{202e}\n"),
            (token.as_str(), "token hft-[redacted] of hft-1\n"),
            ("", ""),
        ] {
            assert_eq!(printable_tail(text, 2), expected);
            assert_eq!(printable_tail(expected, 2), expected);
        }
    }

    #[test]
    fn a_tail_is_bounded_and_keeps_the_end() {
        let text = format!("{}\n", "\0".repeat(10_000)).repeat(100) + "last";
        let tail = printable_tail(&text, usize::MAX);
        assert!(tail.len() <= TAIL_BYTES_MAX && tail.ends_with("…\nlast\n"));
    }

    #[test]
    fn a_tail_has_complete_lines_of_both_files() {
        let dir = tempfile::tempdir().unwrap();
        let log = RotatingLog {
            current: dir.path().join("new"),
            older: dir.path().join("old"),
        };
        assert_eq!(log.tail().unwrap(), "");
        log.append("older line\n".repeat(95_325).as_bytes()).unwrap();
        log.append(b"last\n").unwrap();
        assert_eq!(fs::read(&log.current).unwrap(), b"last\n");
        let tail = log.tail().unwrap();
        assert!(tail.starts_with("older line\n") && tail.ends_with("older line\nlast\n"));
    }
}
