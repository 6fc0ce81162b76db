//! Fault injection for the backup store. Every request first checks the node's fault leases.

use std::fmt;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use cluster::faults::Faults;
use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, RenameOptions, Result, UploadPart,
};

use super::BlobStore;

impl BlobStore {
    /// Adds fault injection if the node allows drills.
    pub fn with_faults(self, faults: &Arc<Faults>) -> Self {
        if !faults.allowed() {
            return self;
        }
        let (store, faults) = (self.store, StoreFaultInjector(faults.clone()));
        Self {
            store: Arc::new(FaultInjectingStore { store, faults }),
            ..self
        }
    }
}

#[derive(Clone)]
struct StoreFaultInjector(Arc<Faults>);

impl fmt::Debug for StoreFaultInjector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("fault leases")
    }
}

impl StoreFaultInjector {
    async fn before_request(&self, is_write: bool) -> Result<()> {
        let failed = |error: io::Error| Error::Generic {
            store: "depot",
            source: Box::new(error),
        };
        self.0.before_backup_request(is_write).await.map_err(failed)
    }
}

#[derive(Debug)]
struct FaultInjectingStore {
    store: Arc<dyn ObjectStore>,
    faults: StoreFaultInjector,
}

impl fmt::Display for FaultInjectingStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, with fault injection", self.store)
    }
}

impl FaultInjectingStore {
    /// Starts the stream from `request` once the fault leases allow it.
    fn stream<T: Send + 'static>(
        &self,
        request: impl FnOnce(&dyn ObjectStore) -> BoxStream<'static, Result<T>> + Send + 'static,
    ) -> BoxStream<'static, Result<T>> {
        let (store, faults) = (self.store.clone(), self.faults.clone());
        let pending = async move { faults.before_request(false).await.map(|()| request(&*store)) };
        stream::once(pending).try_flatten().boxed()
    }
}

#[async_trait]
impl ObjectStore for FaultInjectingStore {
    async fn put_opts(&self, location: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        self.faults.before_request(true).await?;
        self.store.put_opts(location, payload, options).await
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.faults.before_request(true).await?;
        Ok(Box::new(FaultyUpload {
            parts: self.store.put_multipart_opts(location, options).await?,
            faults: self.faults.clone(),
        }))
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        self.faults.before_request(false).await?;
        self.store.get_opts(location, options).await
    }

    async fn get_ranges(&self, location: &Path, ranges: &[Range<u64>]) -> Result<Vec<Bytes>> {
        self.faults.before_request(false).await?;
        self.store.get_ranges(location, ranges).await
    }

    fn delete_stream(&self, locations: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        self.stream(move |store| store.delete_stream(locations))
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let prefix = prefix.cloned();
        self.stream(move |store| store.list(prefix.as_ref()))
    }

    fn list_with_offset(&self, prefix: Option<&Path>, offset: &Path) -> BoxStream<'static, Result<ObjectMeta>> {
        let (prefix, offset) = (prefix.cloned(), offset.clone());
        self.stream(move |store| store.list_with_offset(prefix.as_ref(), &offset))
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.faults.before_request(false).await?;
        self.store.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.faults.before_request(true).await?;
        self.store.copy_opts(from, to, options).await
    }

    async fn rename_opts(&self, from: &Path, to: &Path, options: RenameOptions) -> Result<()> {
        self.faults.before_request(false).await?;
        self.store.rename_opts(from, to, options).await
    }
}

/// Checks the leases for each part, because a fault can start during an upload.
#[derive(Debug)]
struct FaultyUpload {
    parts: Box<dyn MultipartUpload>,
    faults: StoreFaultInjector,
}

#[async_trait]
impl MultipartUpload for FaultyUpload {
    fn put_part(&mut self, data: PutPayload) -> UploadPart {
        let (part, faults) = (self.parts.put_part(data), self.faults.clone());
        async move {
            faults.before_request(true).await?;
            part.await
        }
        .boxed()
    }

    async fn complete(&mut self) -> Result<PutResult> {
        self.faults.before_request(true).await?;
        self.parts.complete().await
    }

    async fn abort(&mut self) -> Result<()> {
        self.faults.before_request(false).await?;
        self.parts.abort().await
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use cluster::faults::LeaseRequest;
    use node_base::clock;
    use object_store::memory::InMemory;
    use serde_json::json;

    use super::*;
    use crate::BlobStoreError;

    fn outcome<T>(result: std::result::Result<T, BlobStoreError>) -> &'static str {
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
        let blob_store = BlobStore::from_store(Arc::new(InMemory::new()), "memory").with_faults(&faults);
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
        let blob_store = BlobStore::from_store(Arc::new(InMemory::new()), "memory").with_faults(&faults);
        let slow = json!({ "fault": { "kind": "depot.slow", "ms": 60_000 }, "ttl_ms": 600_000 });
        faults.install("x", LeaseRequest::parse(&slow).unwrap()).unwrap();
        let mut pending = std::pin::pin!(blob_store.list(""));
        let early = tokio::time::timeout(Duration::from_millis(50), &mut pending).await;
        assert!(early.is_err(), "the request was not delayed");
        faults.heal("x");
        pending.await.unwrap();
    }
}
