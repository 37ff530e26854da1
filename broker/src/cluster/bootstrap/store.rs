//! Where the record of the bootstrap is kept.

use bytes::Bytes;
use futures::future::BoxFuture;
use qute_log::Store;

/// Stores the record: the meta log of the broker, or a test double.
pub trait RecordStore: Send + Sync + 'static {
    /// The bytes that were stored last under `name`.
    ///
    /// # Errors
    /// The error of the store.
    fn get(&self, name: &str) -> Result<Option<Bytes>, String>;
    /// Stores and syncs bytes.
    fn put(&self, name: &'static str, bytes: Bytes) -> BoxFuture<'_, Result<(), String>>;
}

impl RecordStore for Store {
    fn get(&self, name: &str) -> Result<Option<Bytes>, String> {
        Ok(self.get_blob(name))
    }

    fn put(&self, name: &'static str, bytes: Bytes) -> BoxFuture<'_, Result<(), String>> {
        let store = self.clone();
        Box::pin(async move {
            // It syncs.
            qute_env::task::spawn_blocking(move || store.put_blob(name, bytes))
                .await
                .map_err(|error| error.to_string())?
                .map_err(|error| error.to_string())
        })
    }
}
