//! Exit codes, and the CLI error type that states what failed, why, and what to do.

use std::fmt;

/// Exit codes of `holdfast`. They are a stable interface for scripts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    Success = 0,
    /// A check found a violated guarantee.
    Violation = 1,
    /// Invalid command line.
    Usage = 64,
    /// A file or value supplied by the user is invalid.
    BadInput = 65,
    /// A required service is unreachable, or a port is in use.
    Unavailable = 69,
    /// A bug in holdfast.
    Internal = 70,
    /// Storage error: permission denied, disk full, corrupt data, or a directory that belongs to another node.
    Disk = 74,
    /// The test harness failed; this implies nothing about the cluster.
    Harness = 75,
}

/// Error of a CLI command.
#[derive(Clone, Debug)]
pub struct CliError {
    pub exit: Exit,
    pub message: String,
    /// The cause; may be empty.
    pub cause: String,
    /// Suggested action; may be empty.
    pub advice: String,
}

impl CliError {
    pub fn new(exit: Exit, what: impl Into<String>) -> Self {
        Self {
            exit,
            message: what.into(),
            cause: String::new(),
            advice: String::new(),
        }
    }

    #[must_use]
    pub fn because(mut self, why: impl fmt::Display) -> Self {
        self.cause = why.to_string();
        self
    }

    #[must_use]
    pub fn advise(mut self, advice: impl Into<String>) -> Self {
        self.advice = advice.into();
        self
    }

    /// Error for a failed file or directory operation.
    pub fn disk(what: impl Into<String>, error: &std::io::Error) -> Self {
        let advice = match error.kind() {
            std::io::ErrorKind::PermissionDenied => "grant this user access, or choose another directory",
            std::io::ErrorKind::StorageFull => "free some space, then try again",
            std::io::ErrorKind::NotFound => "check the path; for a new file, the parent directory must exist",
            _ => "check the disk, then try again",
        };
        Self::new(Exit::Disk, what).because(error).advise(advice)
    }
}

impl fmt::Display for CliError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "error: {}", self.message)?;
        for (label, text) in [("why", &self.cause), ("what to do", &self.advice)] {
            if !text.is_empty() {
                write!(f, "\n  {label}: {}", text.replace('\n', "\n    "))?;
            }
        }
        Ok(())
    }
}

impl std::error::Error for CliError {}
