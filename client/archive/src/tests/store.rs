//! A store in memory whose requests for records fail as a test says.

use std::collections::VecDeque;
use std::fmt;
use std::time::Duration;

use futures::stream::BoxStream;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, PutMode, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use parking_lot::Mutex;

#[derive(Debug, Clone, Copy)]
pub(super) enum Put {
    Fail,
    Hang,
    LoseAnswer,
    /// "It exists", although it does not.
    Conflict,
}

#[derive(Debug, Default)]
pub(super) struct Script {
    pub puts: VecDeque<Put>,
    pub put_delay: Duration,
    /// The uploads of records hang whose paths have this text.
    pub hangs: Option<&'static str>,
    pub denies_reads: bool,
    /// Every read takes so long.
    pub get_delay: Option<Duration>,
    /// These are in Glacier.
    pub cold: Vec<Path>,
    /// The uploads of backups and manifests.
    pub backups: usize,
    pub overwrites: bool,
    /// So many uploads of any kind lose their connection.
    pub resets: usize,
    pub uploads: usize,
    pub uploads_max: usize,
}

#[derive(Debug, Default)]
pub(super) struct Faulty {
    inner: InMemory,
    pub script: Mutex<Script>,
}

impl fmt::Display for Faulty {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}

#[async_trait::async_trait]
impl ObjectStore for Faulty {
    async fn put_opts(
        &self,
        path: &Path,
        payload: PutPayload,
        mut options: PutOptions,
    ) -> Result<PutResult> {
        if let resets @ 1.. = &mut self.script.lock().resets {
            *resets -= 1;
            return Err(Error::Generic {
                store: "memory",
                source: std::io::Error::from(std::io::ErrorKind::ConnectionReset).into(),
            });
        }
        if self.script.lock().overwrites {
            options.mode = PutMode::Overwrite;
        }
        self.script.lock().backups += usize::from(path.as_ref().starts_with("backups"));
        let put = self.inner.put_opts(path, payload, options);
        if !path.as_ref().starts_with("records") {
            return put.await;
        }
        let (fault, delay) = {
            let mut script = self.script.lock();
            script.uploads += 1;
            script.uploads_max = script.uploads_max.max(script.uploads);
            let hangs = script.hangs.is_some_and(|it| path.to_string().contains(it));
            let fault = script.puts.pop_front().or(hangs.then_some(Put::Hang));
            (fault, script.put_delay)
        };
        tokio::time::sleep(delay).await;
        self.script.lock().uploads -= 1;
        let (store, source) = ("memory", "broken pipe".into());
        match fault {
            None => put.await,
            Some(Put::Fail) => Err(Error::Generic { store, source }),
            Some(Put::Hang) => std::future::pending().await,
            Some(Put::LoseAnswer) => put.await.and(Err(Error::Generic { store, source })),
            Some(Put::Conflict) => Err(Error::AlreadyExists {
                path: path.to_string(),
                source,
            }),
        }
    }

    async fn get_opts(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        let delay = self.script.lock().get_delay;
        if let Some(delay) = delay {
            tokio::time::sleep(delay).await;
        }
        if self.script.lock().denies_reads && path.as_ref().starts_with("records") {
            return Err(Error::PermissionDenied {
                path: path.to_string(),
                source: "403".into(),
            });
        }
        if self.script.lock().cold.contains(path) {
            return Err(Error::PermissionDenied {
                path: path.to_string(),
                source: "403: <Code>InvalidObjectState</Code>".into(),
            });
        }
        self.inner.get_opts(path, options).await
    }

    async fn put_multipart_opts(
        &self,
        path: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.inner.put_multipart_opts(path, options).await
    }

    fn delete_stream(
        &self,
        paths: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        self.inner.delete_stream(paths)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.inner.list(prefix)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.inner.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.inner.copy_opts(from, to, options).await
    }
}
