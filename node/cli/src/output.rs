//! Output of results as tables or JSON. Progress goes to stderr so that stdout contains only the result.

use std::io::{IsTerminal, Write};
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use comfy_table::{ContentArrangement, Table};
use indicatif::{ProgressBar, ProgressStyle};
pub use node_command::progress::ProgressLine;
use node_command::progress::{ProgressOutput, StatusDisplay};

use super::failure::{CliError, Exit};
use super::suggested_commands::complete;

/// Values of `--output`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    #[default]
    Table,
    Json,
    /// Only for SQL results, time series, device lists and usage
    Csv,
}

impl Format {
    /// Converts the format for commands that do not support CSV.
    pub fn plain(self) -> Result<OutputMode, CliError> {
        match self {
            Self::Table => Ok(OutputMode::Table),
            Self::Json => Ok(OutputMode::Json),
            Self::Csv => Err(CliError::new(Exit::Usage, "this command does not print CSV").advise(
                "use --output json; `holdfast sql`, `holdfast device list` and `holdfast job devices JOB` print CSV",
            )),
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OutputMode {
    #[default]
    Table,
    Json,
}

/// Prints one JSON document, indented, to stdout.
pub fn json(value: &serde_json::Value) {
    line(&format!("{value:#}"));
}

/// Prints one line to stdout, ignoring a closed pipe (`| head`).
pub fn line(text: &str) {
    let _ = writeln!(std::io::stdout(), "{text}");
}

/// Like [`line`], for a message that may suggest commands.
pub fn advice(text: &str) {
    line(&complete(text));
}

/// Prints text to stdout unchanged.
pub fn text(text: &str) {
    let _ = write!(std::io::stdout(), "{text}");
}

/// Writes text to a file that must not exist yet.
pub fn new_file(path: &Path, text: &str) -> Result<(), CliError> {
    let written = std::fs::File::create_new(path).and_then(|mut file| file.write_all(text.as_bytes()));
    written.map_err(|error| match error.kind() {
        std::io::ErrorKind::AlreadyExists => {
            CliError::new(Exit::BadInput, format!("{} already exists", path.display()))
                .advise("choose another name; nothing was overwritten")
        }
        _ => CliError::disk(format!("cannot write {}", path.display()), &error),
    })
}

/// Prints the cursor of the next page, if there is one.
pub fn next_page(cursor: Option<&str>) {
    if let Some(cursor) = cursor {
        line(&format!("more results: continue with --cursor {cursor}"));
    }
}

/// Prints one message to stderr, and completes the commands that it suggests.
pub fn warn(text: &str) {
    let _ = writeln!(std::io::stderr(), "{}", complete(text));
}

/// Like [`warn`], with the prefix `warning:`.
pub fn warning(text: &str) {
    warn(&format!("warning: {text}"));
}

/// Like [`warning`], but prints the warning of many pages or polls once.
pub fn warning_unless_repeated(text: &str) {
    static LAST: Mutex<String> = Mutex::new(String::new());
    let mut last = LAST.lock().unwrap_or_else(PoisonError::into_inner);
    if *last != text {
        text.clone_into(&mut last);
        warning(text);
    }
}

/// Maximum table width when the output is not a terminal.
const WIDTH: u16 = 240;
/// Maximum characters per cell. JSON output is not truncated.
const CELL_CHARS_MAX: usize = 400;

/// Prints a table that fits the terminal width.
pub fn table(header: &[&str], rows: Vec<Vec<String>>) {
    line(&render_table(header, rows, None));
}

fn render_table(header: &[&str], mut rows: Vec<Vec<String>>, width: Option<u16>) -> String {
    for cell in rows.iter_mut().flatten() {
        escape_controls(cell);
        if let Some((end, _)) = cell.char_indices().nth(CELL_CHARS_MAX) {
            cell.truncate(end);
            cell.push('…');
        }
    }
    render_full_table(header, rows, width)
}

/// Formats a table without truncating its cells. `width` defaults to that of the terminal.
pub fn render_full_table(header: &[&str], mut rows: Vec<Vec<String>>, width: Option<u16>) -> String {
    let mut header: Vec<String> = header.iter().map(|&name| name.to_owned()).collect();
    rows.iter_mut().flatten().chain(&mut header).for_each(escape_controls);
    let mut table = Table::new();
    table.load_style(comfy_table::presets::NOTHING);
    table.set_content_arrangement(ContentArrangement::Dynamic);
    table.set_header(header);
    table.add_rows(rows);
    table.set_width(width.or(table.width()).unwrap_or(WIDTH));
    table.to_string()
}

/// Cells hold text from devices, which must not move the cursor or change the terminal.
pub(crate) fn escape_controls(cell: &mut String) {
    let is_unsafe = |c: char| c.is_control() && c != '\n';
    if cell.contains(is_unsafe) {
        let escaped = |c: char| {
            if is_unsafe(c) {
                c.escape_default().to_string()
            } else {
                c.to_string()
            }
        };
        *cell = cell.chars().map(escaped).collect();
    }
}

/// Like [`table`], for cells with long text: they are wrapped, not truncated, even without a terminal.
pub fn wrapped_table(header: &[&str], rows: Vec<Vec<String>>) {
    line(&render_full_table(header, rows, None));
}

/// Shows the progress of workflows on stderr.
pub(crate) const PROGRESS: ProgressOutput = ProgressOutput {
    warn,
    open_status: || Box::new(Spinner::new("{spinner} {msg} [{elapsed}]", true)),
};

/// Status line that is redrawn on a terminal and otherwise printed.
pub(crate) struct Spinner {
    pub bar: Option<ProgressBar>,
}

impl Spinner {
    pub fn new(template: &str, may_redraw: bool) -> Self {
        let bar = (may_redraw && std::io::stderr().is_terminal()).then(|| {
            let bar = ProgressBar::new_spinner();
            if let Ok(style) = ProgressStyle::with_template(template) {
                bar.set_style(style);
            }
            bar.enable_steady_tick(Duration::from_millis(120));
            bar
        });
        Self { bar }
    }
}

impl StatusDisplay for Spinner {
    fn set_status(&self, text: &str) {
        match &self.bar {
            Some(bar) => bar.set_message(text.to_owned()),
            None => warn(text),
        }
    }

    fn note(&self, text: &str) {
        match &self.bar {
            Some(bar) => bar.println(complete(text)),
            None => warn(text),
        }
    }
}

impl Drop for Spinner {
    fn drop(&mut self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}

impl OutputMode {
    /// Prints `value`, or runs `as_table`.
    pub fn print(self, value: &serde_json::Value, as_table: impl FnOnce()) {
        match self {
            Self::Json => json(value),
            Self::Table => as_table(),
        }
    }

    /// Prints `value`, or `text` as one line.
    pub fn print_line(self, value: &serde_json::Value, text: &str) {
        self.print(value, || advice(text));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped() {
        for render in [render_table, render_full_table] {
            let text = render(&["a\u{7}"], vec![vec!["\u{1b}[2J\r\u{9b}\nnext".into()]], Some(WIDTH));
            let lines: Vec<&str> = text.lines().map(str::trim).collect();
            assert_eq!(lines, [r"a\u{7}", r"\u{1b}[2J\r\u{9b}", "next"]);
        }
    }

    #[test]
    fn table_width_is_limited() {
        let long = "word ".repeat(200);
        let text = render_table(&["id", "body"], vec![vec!["lamp-1".into(), long.clone()]], Some(WIDTH));
        let widest = text.lines().map(|line| line.chars().count()).max().unwrap_or(0);
        assert!(
            widest <= usize::from(WIDTH) && text.contains('…') && text.contains("lamp-1"),
            "{text}"
        );
        let few = render_table(
            &["id", "body"],
            vec![vec!["lamp-1".into(), "short".into()]],
            Some(WIDTH),
        );
        assert_eq!(few.lines().count(), 2, "{few}");
    }
}
