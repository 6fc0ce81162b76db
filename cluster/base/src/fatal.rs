//! Fatal errors, classified by whether a restart can help. Service managers use the class to decide whether to restart
//! the node.

use std::error::Error;
use std::sync::Arc;
use std::{fmt, io};

/// An error that requires the node to exit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FatalError {
    pub reason: String,
    pub kind: FatalKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FatalKind {
    /// Stored data is corrupt or unreadable.
    Corruption,
    /// The disk is failing. A restart does not fix it.
    Disk,
    /// A task stopped or a resource was temporarily exhausted. A restart is likely to help.
    Transient,
}

/// May be called from any thread and more than once; the first error wins.
pub type OnFatal = Arc<dyn Fn(FatalError) + Send + Sync>;

impl FatalError {
    pub fn disk(reason: impl Into<String>) -> Self {
        Self {
            reason: reason.into(),
            kind: FatalKind::Disk,
        }
    }

    pub fn transient(reason: impl Into<String>) -> Self {
        Self {
            reason: reason.into(),
            kind: FatalKind::Transient,
        }
    }

    /// Classifies `error` by its source chain.
    pub fn from_error(context: impl fmt::Display, error: &(dyn Error + 'static)) -> Self {
        Self {
            reason: format!("{context}: {error}"),
            kind: kind_of(error),
        }
    }
}

impl fmt::Display for FatalError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.reason)
    }
}

fn kind_of(error: &(dyn Error + 'static)) -> FatalKind {
    let mut next = Some(error);
    while let Some(error) = next {
        if let Some(error) = error.downcast_ref::<io::Error>() {
            return match is_corruption(error) {
                true => FatalKind::Corruption,
                false if is_resource_exhaustion(error) => FatalKind::Transient,
                false => FatalKind::Disk,
            };
        }
        next = error.source();
    }
    FatalKind::Transient
}

/// Whether an error means that durable data is corrupt or missing.
pub fn is_corruption(error: &io::Error) -> bool {
    // RocksDB only notices a deleted file when it opens it.
    error.kind() == io::ErrorKind::InvalidData || error.to_string().contains("No such file or directory")
}

/// Whether the process or machine has temporarily run out of memory, file descriptors or threads.
pub fn is_resource_exhaustion(error: &io::Error) -> bool {
    const CODES: [i32; 4] = [libc::EMFILE, libc::ENFILE, libc::ENOMEM, libc::EAGAIN];
    // RocksDB reports errors as text.
    const TEXTS: [&str; 4] = [
        "Too many open files",
        "Cannot allocate memory",
        "Resource temporarily unavailable",
        "Out of memory",
    ];
    match error.raw_os_error() {
        Some(code) => CODES.contains(&code),
        None => {
            let text = error.to_string();
            TEXTS.iter().any(|shortage| text.contains(shortage))
        }
    }
}
