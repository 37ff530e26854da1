//! An object store in memory, with delays, failed requests, lost answers and outages.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use qute_archive::Archive;
use qute_archive::object_store::memory::InMemory;
use qute_archive::object_store::path::Path;
use qute_archive::object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, PutMode, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use qute_env::random::rng;
use rand::RngExt as _;
use tokio::time::sleep;

use crate::jobs::{one_of, up_to};

/// How a store fails the uploads of one topic.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Refusal {
    Denial,
    Reset,
    Hang,
}

#[derive(Clone, Debug, Default)]
pub struct Store {
    objects: Arc<InMemory>,
    failing_percent: Arc<AtomicU32>,
    /// For the objects below this path.
    refusal: Option<(Path, Refusal)>,
}

impl Store {
    pub fn faulty(&self) -> Archive {
        Archive::in_store(Arc::new(self.clone()), "store")
    }

    /// The same objects, without delays and failures.
    pub fn sound(&self) -> Archive {
        Archive::in_store(self.objects.clone(), "store")
    }

    /// The same store, which takes no records of this topic.
    pub(crate) fn refusing(self, topic: &str, how: Refusal) -> Self {
        let refusal = Some((Path::from_iter(["records", topic]), how));
        Self { refusal, ..self }
    }

    async fn admit(&self, path: &Path) -> Result<()> {
        match self
            .refusal
            .as_ref()
            .filter(|it| path.prefix_matches(&it.0))
        {
            None => Ok(()),
            Some((_, Refusal::Denial)) => Err(Error::PermissionDenied {
                path: path.to_string(),
                source: "403".into(),
            }),
            Some((_, Refusal::Reset)) => Err(reset()),
            Some((_, Refusal::Hang)) => std::future::pending().await,
        }
    }

    pub fn fail(&self, percent: u32) {
        self.failing_percent.store(percent, Relaxed);
    }

    async fn travel(&self) -> Result<()> {
        sleep(up_to(one_of([5, 5, 5, 100]))).await;
        match rng().random_ratio(self.failing_percent.load(Relaxed), 100) {
            true => Err(reset()),
            false => Ok(()),
        }
    }
}

fn reset() -> Error {
    Error::Generic {
        store: "simulated",
        source: "the connection was reset".into(),
    }
}

impl fmt::Display for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("simulated")
    }
}

#[async_trait::async_trait]
impl ObjectStore for Store {
    async fn put_opts(
        &self,
        path: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        assert_eq!(options.mode, PutMode::Create, "{path} can be overwritten");
        self.travel().await?;
        self.admit(path).await?;
        let answer = self.objects.put_opts(path, payload, options).await;
        self.travel().await?;
        answer
    }

    async fn get_opts(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        let answer = self.objects.get_opts(path, options).await;
        self.travel().await?;
        answer
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let (store, answer) = (self.clone(), self.objects.list(prefix));
        stream::once(async move { store.travel().await.map(|()| answer) })
            .try_flatten()
            .boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.travel().await?;
        self.objects.list_with_delimiter(prefix).await
    }

    async fn put_multipart_opts(
        &self,
        path: &Path,
        _: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        unreachable!("{path} can be overwritten")
    }

    async fn copy_opts(&self, _: &Path, path: &Path, _: CopyOptions) -> Result<()> {
        unreachable!("{path} can be overwritten")
    }

    fn delete_stream(
        &self,
        _: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        unreachable!("objects are deleted")
    }
}
