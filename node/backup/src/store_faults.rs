//! Applies the node's fault leases to requests to the backup store.

use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use cluster::faults::Faults;
use node_objectstore::{BlobStore, StoreFaultInjector};

/// Adds fault injection if the node allows drills.
pub fn with_faults(store: BlobStore, faults: &Arc<Faults>) -> BlobStore {
    if !faults.allowed() {
        return store;
    }
    store.with_fault_injector(Arc::new(LeaseFaultInjector(faults.clone())))
}

struct LeaseFaultInjector(Arc<Faults>);

#[async_trait]
impl StoreFaultInjector for LeaseFaultInjector {
    async fn before_request(&self, is_write: bool) -> io::Result<()> {
        self.0.before_backup_request(is_write).await
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use cluster::faults::LeaseRequest;
    use node_base::clock;
    use node_objectstore::BlobStoreError;
    use object_store::memory::InMemory;
    use serde_json::json;

    use super::*;

    fn outcome<T>(result: Result<T, BlobStoreError>) -> &'static str {
        match result {
            Ok(_) => "fine",
            Err(BlobStoreError::Unreachable(_)) => "unreachable",
            Err(BlobStoreError::Full(_)) => "full",
            Err(_) => "something else",
        }
    }

    /// Each row has a fault and the expected results of a put, a get, a list and a multipart upload.
    #[tokio::test]
    async fn faults_apply_only_while_lease_is_active() {
        let faults = Faults::new(1, true, Arc::new(clock::SystemClock::new()));
        let blob_store = with_faults(BlobStore::from_store(Arc::new(InMemory::new()), "memory"), &faults);
        for (fault, all) in [
            (json!({ "kind": "depot.unreachable" }), ["unreachable"; 4]),
            (json!({ "kind": "depot.full" }), ["full", "fine", "fine", "full"]),
            (json!({ "kind": "depot.slow", "ms": 1 }), ["fine"; 4]),
        ] {
            let lease = LeaseRequest::parse(&json!({ "fault": fault, "ttl_ms": 600_000 })).unwrap();
            faults.install("x", lease).unwrap();
            for (is_on, expected) in [(true, all), (false, ["fine"; 4])] {
                let mut upload = blob_store.upload("large");
                let written = upload.write(vec![0; 9 << 20].into()).await;
                let uploaded = match written {
                    Ok(()) => upload.finish().await,
                    error => error,
                };
                let found = [
                    outcome(blob_store.put("a", vec!["text".into()]).await),
                    outcome(blob_store.get("a").await),
                    outcome(blob_store.list("").await),
                    outcome(uploaded),
                ];
                assert_eq!(found, expected, "{fault}, {is_on}");
                assert!(faults.heal("x") == is_on);
            }
            assert!(faults.past().last().unwrap().hits > 0, "{fault}");
        }
    }

    #[tokio::test]
    async fn delayed_request_resumes_when_lease_is_healed() {
        let faults = Faults::new(1, true, Arc::new(clock::SystemClock::new()));
        let blob_store = with_faults(BlobStore::from_store(Arc::new(InMemory::new()), "memory"), &faults);
        let slow = json!({ "fault": { "kind": "depot.slow", "ms": 60_000 }, "ttl_ms": 600_000 });
        faults.install("x", LeaseRequest::parse(&slow).unwrap()).unwrap();
        let mut pending = std::pin::pin!(blob_store.list(""));
        let early = tokio::time::timeout(Duration::from_millis(50), &mut pending).await;
        assert!(early.is_err(), "the request was not delayed");
        faults.heal("x");
        pending.await.unwrap();
    }
}
