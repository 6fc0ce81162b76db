//! Reads the records of test runs from the catalog, and changes them by compare-and-swap.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actors::audit::AuditOrigin;
use cluster::audit::CLUSTER;
use cluster::catalog::test_runs::{record_key, TestRunChange, TestRunEffect, CLEANUP_ACTOR_PREFIX};
use cluster::catalog::{CatalogCommand, DefinitionKind, Definitions};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::error::{Result, TestRunError};
use crate::record::TestRunRecord;
use crate::TestRunService;

/// Of each request that the cluster sends by itself.
pub(crate) const DEADLINE: Duration = Duration::from_secs(10);
const ATTEMPTS_MAX: usize = 20;

pub(crate) type TestRunRecords = BTreeMap<String, TestRunRecord>;
/// The new record, and what must be committed with it.
pub(crate) type RecordUpdate = (TestRunRecord, Option<TestRunEffect>);

pub(crate) fn read(definitions: &Definitions, id: &str) -> Option<TestRunRecord> {
    serde_json::from_str(&definitions.get(&record_key(id))?.text).ok()
}

pub(crate) fn read_all(definitions: &Definitions) -> TestRunRecords {
    let ids = definitions.for_tenant(CLUSTER, DefinitionKind::TestRun);
    ids.filter_map(|(id, _)| Some((id.to_owned(), read(definitions, id)?)))
        .collect()
}

/// This node's copy of the records, which is parsed only when the definitions change.
pub(crate) struct RecordWatch {
    receiver: watch::Receiver<Arc<Definitions>>,
    pub definitions: Arc<Definitions>,
    pub records: TestRunRecords,
}

impl RecordWatch {
    pub fn new(mut receiver: watch::Receiver<Arc<Definitions>>) -> Self {
        let definitions = receiver.borrow_and_update().clone();
        Self {
            records: read_all(&definitions),
            definitions,
            receiver,
        }
    }

    /// Returns after a change, or after `tick` if there is one. Cancellation safe.
    pub async fn wait(&mut self, tick: Option<Duration>) {
        tokio::select! {
            Ok(()) = self.receiver.changed() => *self = Self::new(self.receiver.clone()),
            () = cluster::aligned_tick::sleep(tick.unwrap_or_default()), if tick.is_some() => {}
            // The node is stopping.
            else => std::future::pending().await,
        }
    }
}

impl TestRunService {
    /// Includes every change that was committed before the call.
    pub(crate) async fn current_definitions(&self, timeout: Duration) -> Result<Arc<Definitions>> {
        if !self.cluster.freshness().sync(timeout).await {
            return Err(TestRunError::StaleCatalog);
        }
        Ok(self.cluster.definitions().borrow().clone())
    }

    /// Stores what `change` derives from the current record, and returns it. `change` runs again after a concurrent
    /// write. The write is audited if `by` is set.
    pub(crate) async fn update(
        &self,
        id: &str,
        (by, deadline): (Option<&AuditOrigin>, Instant),
        change: &dyn Fn(Option<TestRunRecord>) -> Result<RecordUpdate>,
    ) -> Result<TestRunRecord> {
        let remaining = || deadline.saturating_duration_since(Instant::now());
        for _ in 0..ATTEMPTS_MAX {
            let definitions = self.current_definitions(remaining()).await?;
            let known = read(&definitions, id);
            let (record, effect) = change(known.clone())?;
            if effect.is_none() && known.as_ref() == Some(&record) {
                return Ok(record);
            }
            let command = CatalogCommand::TestRun(Box::new(TestRunChange {
                id: id.to_owned(),
                text: serde_json::to_string(&record).expect("a record has only string keys"),
                if_revision: definitions.get(&record_key(id)).map_or(0, |it| it.revision),
                at: self.cluster.clock().now(),
                effect,
            }));
            if self.cluster.change_catalog(by.cloned(), command, remaining()).await? {
                return Ok(record);
            }
        }
        let reason = format!("failed to change test run {id} because of concurrent changes; try again");
        Err(TestRunError::Conflict(reason))
    }

    /// Like [`Self::update`], for a change that the cluster makes by itself. It is audited if it has a `cause`.
    pub(crate) async fn advance(
        &self,
        id: &str,
        cause: Option<&str>,
        change: &dyn Fn(&mut TestRunRecord) -> Option<TestRunEffect>,
    ) -> Result<TestRunRecord> {
        let by = cause.map(|cause| self.actor(id, cause));
        let change = |known: Option<TestRunRecord>| {
            let mut record = known.ok_or_else(|| TestRunError::NotFound(id.to_owned()))?;
            let effect = change(&mut record);
            Ok((record, effect))
        };
        self.update(id, (by.as_ref(), Instant::now() + DEADLINE), &change).await
    }

    /// The author of what the cluster does for a run.
    pub(crate) fn actor(&self, id: &str, cause: &str) -> AuditOrigin {
        AuditOrigin {
            who: format!("{CLEANUP_ACTOR_PREFIX}{id}"),
            node: self.cluster.gateway().node,
            what: cause.to_owned(),
            ..AuditOrigin::default()
        }
    }
}
