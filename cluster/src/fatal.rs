//! Fatal errors, and the classification of those that end a node's tasks.

use std::error::Error;

pub use cluster_base::fatal::*;

use crate::api::ClusterStartError;

/// Like [`FatalError::from_error`], for a task that may have failed to start a replica.
pub(crate) fn from_task_error(task: &str, error: &(dyn Error + 'static)) -> FatalError {
    let mut fatal = FatalError::from_error(task, error);
    for cause in std::iter::successors(Some(error), |&error| error.source()) {
        if let Some(ClusterStartError::Corrupt { .. } | ClusterStartError::Identity(_)) = cause.downcast_ref() {
            fatal.kind = FatalKind::Corruption;
        }
    }
    fatal
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    /// The service manager must restart the node unless its disk has failed.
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
            assert_eq!(from_task_error("flusher", &error).kind, kind, "{error}");
            let text = error.to_string();
            let wrapped = ClusterStartError::Disk {
                what: "reading".into(),
                source: error,
            };
            assert_eq!(from_task_error("replicas", &wrapped).kind, kind, "{text}, wrapped");
        }
        let corrupt = ClusterStartError::Corrupt {
            dir: "data".into(),
            reason: "a block".into(),
        };
        assert_eq!(from_task_error("replicas", &corrupt).kind, FatalKind::Corruption);
        let stopped = ClusterStartError::Other("the task ended without a result".into());
        assert_eq!(from_task_error("replicas", &stopped).kind, FatalKind::Transient);
    }
}
