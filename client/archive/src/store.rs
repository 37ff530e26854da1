//! Requests to the store. Each has a deadline and a limit of bytes, and its error names the object. None overwrites or deletes.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt;
use object_store::path::Path;
use object_store::{GetOptions, ObjectStore, ObjectStoreExt, PutMode, PutPayload};
use tokio::sync::Semaphore;

use crate::error::{Error, ErrorKind, Result};
use crate::format::Fault;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// A transfer gets the time that it needs at this rate, too.
const BYTES_PER_SECOND_MIN: u64 = 16 << 10;
const SEARCHES_MAX: usize = 8;
/// Of an upload whose connection has broken.
const RETRIES_MAX: usize = 8;
/// The names that S3 lists in one answer.
pub(crate) const PAGE: usize = 1000;
/// A search for lower numbers begins so far back, and goes so many times as far with each further listing.
const FIRST_JUMP_BACK: u64 = 1024;
const JUMP_BACK_FACTOR: u64 = 32;

/// An archive in a directory or a bucket. Cheap to clone.
#[derive(Clone)]
pub struct Archive {
    store: Arc<dyn ObjectStore>,
    name: Arc<str>,
    /// Of an archive in a directory.
    pub(crate) root: Option<Arc<PathBuf>>,
    requests: Arc<AtomicU64>,
    /// An archiver has found or created it. Clones share this, since an agent makes a new archiver for each attempt.
    pub(crate) has_existed: Arc<AtomicBool>,
    /// Bounds the listings and objects in memory while a consumer looks for its start in all partitions.
    pub(crate) searches: Arc<Semaphore>,
}

impl Archive {
    /// An archive at the root of any store. Messages call it `name`.
    #[doc(hidden)]
    #[must_use]
    pub fn in_store(store: Arc<dyn ObjectStore>, name: &str) -> Self {
        Self {
            store,
            name: name.trim_end_matches('/').into(),
            root: None,
            requests: Arc::default(),
            has_existed: Arc::default(),
            searches: Arc::new(Semaphore::new(SEARCHES_MAX)),
        }
    }

    pub(crate) fn with_root(self, root: Option<PathBuf>) -> Self {
        Self {
            root: root.map(Arc::new),
            ..self
        }
    }

    /// Counts requests apart from earlier clones.
    pub(crate) fn with_own_count(self) -> Self {
        Self {
            requests: Arc::default(),
            ..self
        }
    }

    pub(crate) fn requests(&self) -> u64 {
        self.requests.load(Relaxed)
    }

    /// The store, for one request.
    fn counted(&self) -> &Arc<dyn ObjectStore> {
        self.requests.fetch_add(1, Relaxed);
        &self.store
    }

    /// Its URL, or the absolute path of its directory.
    #[doc(hidden)]
    #[must_use]
    pub fn place(&self) -> String {
        match &self.root {
            // Without a trailing slash.
            Some(root) => root.components().as_path().display().to_string(),
            None => self.name.to_string(),
        }
    }

    /// Returns false if the object exists, or is being uploaded. That may be the work of an attempt whose answer was lost.
    pub(crate) async fn create(&self, path: &Path, parts: Vec<Bytes>) -> Result<bool> {
        let payload = PutPayload::from_iter(parts);
        let bytes = payload.content_length() as u64;
        let created = async {
            #[cfg(unix)]
            if let Some(root) = self.root.clone() {
                self.requests.fetch_add(1, Relaxed);
                let (name, payload) = (path.to_string(), payload.clone());
                let create = move || crate::directory::create(&root, &name, &payload);
                let joined = qute_env::task::spawn_blocking(create).await;
                let created = joined.unwrap_or_else(|it| Err(it.into()));
                return created.map_err(|it| object_store::Error::Generic {
                    store: "LocalFileSystem",
                    source: it.into(),
                });
            }
            let mut retries = 0..RETRIES_MAX;
            loop {
                let put = self
                    .counted()
                    .put_opts(path, payload.clone(), PutMode::Create.into());
                match put.await {
                    Err(object_store::Error::AlreadyExists { .. }) => return Ok(false),
                    // object_store retries only reads then. MinIO resets the connection after it has refused an upload.
                    Err(error) if is_disconnect(&error) && retries.next().is_some() => {}
                    result => return result.map(|_| true),
                }
            }
        };
        self.request("create", path, bytes, created).await
    }

    pub(crate) async fn get(&self, path: &Path, bytes_max: u64) -> Result<Option<Bytes>> {
        let Some(found) = optional(
            self.request("read", path, 0, self.counted().get(path))
                .await,
        )?
        else {
            return Ok(None);
        };
        let size = found.meta.size;
        if size > bytes_max {
            let cause = format!("it has {size} bytes, and this release reads at most {bytes_max}");
            return Err(self.fault(path, Fault::Damaged(cause)));
        }
        self.request("read", path, size, found.bytes())
            .await
            .map(Some)
    }

    /// The first bytes of an object, and its size.
    pub(crate) async fn get_start(&self, path: &Path, bytes: u64) -> Result<Option<(Bytes, u64)>> {
        let read = async {
            let options = GetOptions::new().with_range(Some(0..bytes));
            match self.counted().get_opts(path, options).await {
                Ok(found) => {
                    let size = found.meta.size;
                    Ok((found.bytes().await?, size))
                }
                // An empty object has no such range, which must not pass for an outage.
                Err(error @ object_store::Error::Generic { .. }) => {
                    match self.counted().head(path).await {
                        Ok(meta) if meta.size == 0 => Ok((Bytes::new(), 0)),
                        _ => Err(error),
                    }
                }
                Err(error) => Err(error),
            }
        };
        optional(self.request("read", path, 0, read).await)
    }

    /// The objects in a directory that [`numbered`] has named, in order.
    pub(crate) async fn numbers(&self, directory: &Path) -> Result<Vec<u64>> {
        self.some_numbers(directory, None, usize::MAX).await
    }

    /// The last of [`Self::numbers`]. Stores list forwards only, so it jumps ahead: the requests grow with the logarithm.
    pub(crate) async fn highest_number(&self, directory: &Path) -> Result<Option<u64>> {
        let page = self.some_numbers(directory, None, PAGE).await?;
        let (PAGE, Some(&first), Some(&last)) = (page.len(), page.first(), page.last()) else {
            return Ok(page.last().copied());
        };
        let (mut highest, mut jump, mut has_overshot) = (last, last - first, false);
        loop {
            let after = Some(highest.saturating_add(jump));
            let page = self.some_numbers(directory, after, PAGE).await?;
            match page.last() {
                Some(&last) if page.len() < PAGE => return Ok(Some(last)),
                Some(&last) => highest = last,
                None if jump == 0 => return Ok(Some(highest)),
                None => has_overshot = true,
            }
            jump = match has_overshot {
                true => jump / 2,
                false => jump.saturating_mul(2),
            };
        }
    }

    /// The first of [`Self::numbers`]. One page is enough if the store lists in order.
    pub(crate) async fn lowest_number(&self, directory: &Path) -> Result<Option<u64>> {
        let (own, mut numbers): (&str, _) = (directory.as_ref(), Vec::new());
        let mut visit = |parent: &str, number: u64, _: u64| {
            numbers.extend((parent == own).then_some(number));
            numbers.len() != PAGE || !numbers.is_sorted()
        };
        self.visit(directory, None, &mut visit).await?;
        Ok(numbers.into_iter().min())
    }

    /// The end of [`Self::numbers`]: all above `at`, and at least the `count` before them. It lists few of the lower ones.
    pub(crate) async fn numbers_from(
        &self,
        directory: &Path,
        at: u64,
        count: usize,
    ) -> Result<Vec<u64>> {
        let mut jump = FIRST_JUMP_BACK;
        loop {
            let after = at.checked_sub(jump).filter(|it| *it > 0);
            let numbers = self.some_numbers(directory, after, usize::MAX).await?;
            if after.is_none() || numbers.partition_point(|it| *it <= at) >= count {
                return Ok(numbers);
            }
            jump = jump.saturating_mul(JUMP_BACK_FACTOR);
        }
    }

    /// At most `limit` numbers above `after`, in order. They need not be the lowest ones.
    async fn some_numbers(
        &self,
        directory: &Path,
        after: Option<u64>,
        limit: usize,
    ) -> Result<Vec<u64>> {
        let (own, mut numbers): (&str, _) = (directory.as_ref(), Vec::new());
        let mut visit = |parent: &str, number: u64, _: u64| {
            if parent == own && Some(number) > after {
                numbers.push(number);
            }
            numbers.len() < limit
        };
        self.visit(directory, after, &mut visit).await?;
        numbers.sort_unstable();
        Ok(numbers)
    }

    /// Gives `visit` the directory, number and size of each numbered object below `directory`, in any order, until it returns false.
    pub(crate) async fn visit(
        &self,
        directory: &Path,
        after: Option<u64>,
        visit: &mut (dyn FnMut(&str, u64, u64) -> bool + Send),
    ) -> Result<()> {
        let mut listing = match after {
            Some(after) => self
                .counted()
                .list_with_offset(Some(directory), &numbered(directory, after)),
            None => self.counted().list(Some(directory)),
        };
        let mut listed = 0;
        while let Some(object) = self
            .request("list", directory, 0, listing.try_next())
            .await?
        {
            if listed == PAGE {
                self.requests.fetch_add(1, Relaxed);
                listed = 0;
            }
            listed += 1;
            let path: &str = object.location.as_ref();
            if let Some((parent, name)) = path.rsplit_once('/')
                && let Ok(number) = name.parse::<u64>()
                && name == format!("{number:020}")
                && !visit(parent, number, object.size)
            {
                break;
            }
        }
        Ok(())
    }

    /// The names of the directories in a directory that are values of `T`, in order.
    pub(crate) async fn directories<T: std::str::FromStr + Ord>(
        &self,
        directory: &Path,
    ) -> Result<Vec<T>> {
        let listing = self.counted().list_with_delimiter(Some(directory));
        let paths = self
            .request("list", directory, 0, listing)
            .await?
            .common_prefixes;
        let mut names = Vec::from_iter(paths.iter().filter_map(|it| it.filename()?.parse().ok()));
        names.sort();
        Ok(names)
    }

    async fn request<T>(
        &self,
        verb: &str,
        path: &Path,
        bytes: u64,
        request: impl Future<Output = object_store::Result<T>>,
    ) -> Result<T> {
        let limit = REQUEST_TIMEOUT + Duration::from_secs(bytes / BYTES_PER_SECOND_MIN);
        let (kind, cause) = match tokio::time::timeout(limit, request).await {
            Ok(Ok(answer)) => return Ok(answer),
            Ok(Err(error)) => match causes(&error) {
                // It would pass for a missing object.
                text if text.contains("<Code>NoSuchBucket</Code>") => (
                    ErrorKind::Refused,
                    "the bucket does not exist (NoSuchBucket)".to_owned(),
                ),
                text => (kind_of(&error), text),
            },
            Err(_) => (
                ErrorKind::Unavailable,
                format!("no answer within {limit:?}"),
            ),
        };
        Err(Error::new(
            kind,
            format!("cannot {verb} {self}/{path}: {cause}"),
        ))
    }

    pub(crate) fn fault(&self, path: &Path, fault: Fault) -> Error {
        match fault {
            Fault::Damaged(cause) => Error::new(
                ErrorKind::Damaged,
                format!("{self}/{path} is damaged: {cause}"),
            ),
            Fault::Newer => {
                let message = format!(
                    "{self}/{path} has a newer format, which needs a later release of Qute"
                );
                Error::new(ErrorKind::Newer, message)
            }
        }
    }

    pub(crate) fn missing(&self, path: &Path, meaning: &str) -> Error {
        Error::new(
            ErrorKind::Missing,
            format!("{self}/{path} is missing: {meaning}"),
        )
    }
}

/// The numbers of a directory, from the highest one down. That one mostly suffices, so the others are listed only on demand.
pub(crate) struct Descending<'a> {
    archive: &'a Archive,
    directory: &'a Path,
    highest: Option<u64>,
    lower: Option<Vec<u64>>,
}

impl<'a> Descending<'a> {
    pub(crate) fn new(archive: &'a Archive, directory: &'a Path) -> Self {
        Self {
            archive,
            directory,
            highest: None,
            lower: None,
        }
    }

    pub(crate) async fn next(&mut self) -> Result<Option<u64>> {
        let Some(highest) = self.highest else {
            self.highest = self.archive.highest_number(self.directory).await?;
            return Ok(self.highest);
        };
        if self.lower.is_none() {
            let mut numbers = self.archive.numbers(self.directory).await?;
            numbers.retain(|it| *it < highest);
            self.lower = Some(numbers);
        }
        Ok(self.lower.as_mut().and_then(Vec::pop))
    }
}

impl fmt::Display for Archive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

impl fmt::Debug for Archive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Archive").field(&self.name).finish()
    }
}

pub(crate) fn numbered(directory: &Path, number: u64) -> Path {
    directory.clone().join(format!("{number:020}"))
}

/// The object exists, in a storage class that cannot be read at once. `object_store` has S3's code only in its text.
pub(crate) fn is_cold(error: &Error) -> bool {
    error.kind() == ErrorKind::Denied
        && error
            .to_string()
            .contains("<Code>InvalidObjectState</Code>")
}

fn optional<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::Missing => Ok(None),
        result => result.map(Some),
    }
}

fn chain(error: &object_store::Error) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
    std::iter::successors(Some(error as &(dyn std::error::Error + 'static)), |it| {
        it.source()
    })
}

fn is_disconnect(error: &object_store::Error) -> bool {
    use std::io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
    chain(error)
        .filter_map(|it| it.downcast_ref::<std::io::Error>())
        .any(|it| {
            matches!(
                it.kind(),
                BrokenPipe | ConnectionAborted | ConnectionReset | UnexpectedEof
            )
        })
}

fn kind_of(error: &object_store::Error) -> ErrorKind {
    use object_store::Error as Store;
    let io = chain(error).find_map(|it| it.downcast_ref::<std::io::Error>());
    match error {
        Store::NotFound { .. } => ErrorKind::Missing,
        Store::PermissionDenied { .. } | Store::Unauthenticated { .. } => ErrorKind::Denied,
        Store::NotImplemented { .. } | Store::NotSupported { .. } => ErrorKind::Refused,
        _ if io.is_some_and(|it| it.kind() == std::io::ErrorKind::PermissionDenied) => {
            ErrorKind::Denied
        }
        _ => ErrorKind::Unavailable,
    }
}

/// The error's text, with the innermost cause, such as a refused connection, if it lacks that.
pub(crate) fn causes(error: &object_store::Error) -> String {
    let text = error.to_string();
    match chain(error).last().map(ToString::to_string) {
        Some(cause) if !text.contains(&cause) => format!("{text}: {cause}"),
        _ => text,
    }
}
