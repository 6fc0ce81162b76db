//! One `holdfast-worker sql` process and the connection to it.

use std::os::unix::process::ExitStatusExt as _;
use std::time::Duration;

use actors::id::TenantId;
use node_base::observe::metrics::names;
use tempfile::TempDir;
use tokio::process::Child;
use tokio::sync::mpsc;
use worker_protocol::frame;
use worker_protocol::sql::{SqlCommand, SqlError, SqlErrorKind, SqlWorkerMessage, SqlWorkerSettings};

use crate::service::SqlContext;
use crate::source::unavailable;

/// How long a process may take to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Dropping it kills the process.
pub(crate) struct SqlWorker {
    pub commands: mpsc::Sender<SqlCommand>,
    pub messages: mpsc::Receiver<(u64, SqlWorkerMessage)>,
    /// The number of its latest query.
    pub query_number: u64,
    child: Child,
    _spill_dir: TempDir,
}

impl SqlWorker {
    pub fn spawn(context: &SqlContext, tenant: TenantId) -> Result<Self, SqlError> {
        let tenants = context.backend.tenants().borrow().clone();
        let tenant = tenants
            .get(tenant)
            .ok_or_else(|| unavailable("the tenant does not exist"))?;
        let parent = &context.settings.spill_dir;
        let spill_dir = std::fs::create_dir_all(parent)
            .and_then(|()| TempDir::new_in(parent))
            .map_err(|error| unavailable(format!("failed to create a directory in {}: {error}", parent.display())))?;
        let settings = SqlWorkerSettings {
            database: tenant.name.to_string(),
            spill_dir: context.settings.may_spill.then(|| spill_dir.path().to_owned()),
        };
        let process = context
            .archive
            .worker()
            .spawn("sql", context.settings.memory_bytes)
            .map_err(unavailable)?;
        // Frames are not cancellation safe, so each direction has a task.
        let (mut reader, mut writer) = process.socket.into_split();
        let (commands, mut outgoing) = mpsc::channel::<SqlCommand>(1);
        let (incoming, messages) = mpsc::channel(1);
        actix_rt::spawn(async move {
            frame::send(&mut writer, &settings).await?;
            while let Some(command) = outgoing.recv().await {
                frame::send(&mut writer, &command).await?;
            }
            std::io::Result::Ok(())
        });
        actix_rt::spawn(async move {
            while let Ok(message) = frame::receive(&mut reader).await {
                if incoming.send(message).await.is_err() {
                    break;
                }
            }
        });
        metrics::gauge!(names::SQL_WORKERS).increment(1.0);
        Ok(Self {
            commands,
            messages,
            query_number: 0,
            child: process.child,
            _spill_dir: spill_dir,
        })
    }

    pub fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// Waits for the exit, so that the process has released its memory and creates no more spill files.
    pub async fn kill(mut self) {
        let _ = tokio::time::timeout(EXIT_TIMEOUT, self.child.kill()).await;
    }

    /// Explains why the connection closed.
    pub async fn exit_error(&mut self) -> SqlError {
        match tokio::time::timeout(EXIT_TIMEOUT, self.child.wait()).await {
            // Rust aborts when an allocation fails or the stack overflows.
            Ok(Ok(status)) if status.signal() == Some(libc::SIGABRT) => {
                SqlErrorKind::OutOfMemory.error("an allocation failed")
            }
            Ok(Ok(status)) => unavailable(format!("holdfast-worker exited during the query ({status}); try again")),
            _ => unavailable("the connection to holdfast-worker failed; try again"),
        }
    }
}

impl Drop for SqlWorker {
    fn drop(&mut self) {
        metrics::gauge!(names::SQL_WORKERS).decrement(1.0);
    }
}
