//! Fault injection for an object store. Every request first consults a [`StoreFaultInjector`].

use std::fmt;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, RenameOptions, Result, UploadPart,
};

use super::BlobStore;

/// Decides whether a request is delayed or fails.
#[async_trait]
pub trait StoreFaultInjector: Send + Sync {
    /// Runs before each request, and before each part of a multipart upload.
    ///
    /// # Errors
    /// The request is not sent, and fails with this error.
    async fn before_request(&self, is_write: bool) -> io::Result<()>;
}

impl BlobStore {
    /// Passes every request through `injector` first.
    pub fn with_fault_injector(self, injector: Arc<dyn StoreFaultInjector>) -> Self {
        let (store, faults) = (self.store, SharedInjector(injector));
        Self {
            store: Arc::new(FaultInjectingStore { store, faults }),
            ..self
        }
    }
}

#[derive(Clone)]
struct SharedInjector(Arc<dyn StoreFaultInjector>);

impl fmt::Debug for SharedInjector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("fault injector")
    }
}

impl SharedInjector {
    async fn before_request(&self, is_write: bool) -> Result<()> {
        let failed = |error: io::Error| Error::Generic {
            store: "fault injector",
            source: Box::new(error),
        };
        self.0.before_request(is_write).await.map_err(failed)
    }
}

#[derive(Debug)]
struct FaultInjectingStore {
    store: Arc<dyn ObjectStore>,
    faults: SharedInjector,
}

impl fmt::Display for FaultInjectingStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, with fault injection", self.store)
    }
}

impl FaultInjectingStore {
    /// Starts the stream from `request` once the injector allows it.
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

/// Consults the injector for each part, because a fault can start during an upload.
#[derive(Debug)]
struct FaultyUpload {
    parts: Box<dyn MultipartUpload>,
    faults: SharedInjector,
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
