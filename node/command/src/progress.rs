//! Progress reports and warnings. As with a logging facade, they are discarded until the program installs a display.

use std::sync::OnceLock;

/// Shows one status line, and removes it when dropped.
pub trait StatusDisplay: Send + Sync {
    fn set_status(&self, text: &str);
    fn note(&self, text: &str);
}

pub struct ProgressOutput {
    pub warn: fn(&str),
    pub open_status: fn() -> Box<dyn StatusDisplay>,
}

static OUTPUT: OnceLock<ProgressOutput> = OnceLock::new();

/// Only the first call has an effect.
pub fn install(output: ProgressOutput) {
    OUTPUT.get_or_init(|| output);
}

/// Reports one line that is not part of the command's result.
pub fn warn(text: &str) {
    if let Some(output) = OUTPUT.get() {
        (output.warn)(text);
    }
}

/// The status of a running operation.
pub struct ProgressLine {
    display: Option<Box<dyn StatusDisplay>>,
    last: String,
}

impl ProgressLine {
    pub fn new() -> Self {
        Self {
            display: OUTPUT.get().map(|output| (output.open_status)()),
            last: String::new(),
        }
    }

    pub fn set_status(&mut self, text: &str) {
        if let Some(display) = self.display.as_ref().filter(|_| self.last != text) {
            display.set_status(text);
            self.last = text.to_owned();
        }
    }

    /// Reports a line that stays on the screen.
    pub fn note(&self, text: &str) {
        if let Some(display) = &self.display {
            display.note(text);
        }
    }
}

impl Default for ProgressLine {
    fn default() -> Self {
        Self::new()
    }
}
