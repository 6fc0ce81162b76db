//! Why a process must end, and whether a restart can help: service managers decide by that.

use std::error::Error;
use std::fmt;
use std::io;
use std::sync::Arc;

use crate::api::ClusterStartError;

/// Why this node cannot go on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FatalError {
    pub reason: String,
    pub kind: FatalKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FatalKind {
    /// What lies on the disk is damaged or cannot be read.
    Corruption,
    /// The disk fails. Starting again does not mend it.
    Disk,
    /// A part has stopped, or the machine had too little of something for a moment: a new process most
    /// likely does better.
    Transient,
}

/// Called from any thread, perhaps more than once; the first reason counts.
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

    /// Judged by the error that is at the bottom of it.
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
        if let Some(ClusterStartError::Corrupt { .. } | ClusterStartError::Identity(_)) = error.downcast_ref() {
            return FatalKind::Corruption;
        }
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

/// Whether an error means that bytes which were durable are damaged or gone.
pub fn is_corruption(error: &io::Error) -> bool {
    // RocksDB meets a file that somebody has removed only when it opens it.
    error.kind() == io::ErrorKind::InvalidData || error.to_string().contains("No such file or directory")
}

/// Too little memory, or too few descriptors or threads: of this process or of the machine, just now.
pub fn is_resource_exhaustion(error: &io::Error) -> bool {
    const CODES: [i32; 4] = [libc::EMFILE, libc::ENFILE, libc::ENOMEM, libc::EAGAIN];
    // RocksDB tells its errors as text.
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Whoever starts nodes again leaves one down whose disk has failed, and no other.
    #[test]
    fn only_disk_errors_are_classified_as_disk_failures() {
        let os = io::Error::from_raw_os_error;
        let with_text = |text: &str| io::Error::other(text.to_owned());
        for (error, kind) in [
            (os(libc::EIO), FatalKind::Disk),
            (os(libc::EROFS), FatalKind::Disk),
            (os(libc::ENOSPC), FatalKind::Disk),
            (os(libc::EMFILE), FatalKind::Transient),
            (os(libc::ENFILE), FatalKind::Transient),
            (os(libc::ENOMEM), FatalKind::Transient),
            (
                with_text("IO error: While fdatasync: x.sst: Input/output error"),
                FatalKind::Disk,
            ),
            (
                with_text("IO error: While open a file: x.sst: Too many open files"),
                FatalKind::Transient,
            ),
            (
                io::Error::new(io::ErrorKind::InvalidData, "a block"),
                FatalKind::Corruption,
            ),
        ] {
            assert_eq!(FatalError::from_error("flusher", &error).kind, kind, "{error}");
            let text = error.to_string();
            let wrapped = ClusterStartError::Disk {
                what: "reading".into(),
                source: error,
            };
            assert_eq!(
                FatalError::from_error("replicas", &wrapped).kind,
                kind,
                "{text}, wrapped"
            );
        }
        let corrupt = ClusterStartError::Corrupt {
            dir: "data".into(),
            reason: "a block".into(),
        };
        assert_eq!(FatalError::from_error("replicas", &corrupt).kind, FatalKind::Corruption);
        let stopped = ClusterStartError::Other("the task ended without a result".into());
        assert_eq!(FatalError::from_error("replicas", &stopped).kind, FatalKind::Transient);
    }
}
