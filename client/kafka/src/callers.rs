//! One client for each token, so that the brokers apply their rules and quotas to the real user.
//!
//! The brokers alone know whether a token is valid. A task for each token keeps asking them, and ends its caller when they refuse it.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use qute_client::{Client, ClientConfig, ErrorKind, raw};
use qute_env::collections::HashMap;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::budget::Memory;
use crate::context::{Caller, Shared};
use crate::error::{Close, Reason};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A caller outlasts its last connection by this time, so that a client which reconnects finds its caches.
const UNUSED_MAX: Duration = Duration::from_secs(60);
/// Unknown tokens that are tried at once. Each takes connections to the brokers, and anybody can send one.
const ATTEMPTS_MAX: usize = 32;

/// Tokens are looked up by their SHA-256, so that the time of a comparison reveals nothing.
type TokenHash = Vec<u8>;

pub(crate) struct Callers {
    cluster: ClientConfig,
    memory: Memory,
    tokens_max: usize,
    known: Mutex<HashMap<TokenHash, Arc<Caller>>>,
    attempts: Semaphore,
    stopped: CancellationToken,
}

impl Callers {
    pub(crate) fn new(shared: &Shared, stopped: CancellationToken) -> Arc<Self> {
        Arc::new(Self {
            cluster: shared.config.client.clone(),
            memory: shared.memory.clone(),
            tokens_max: shared.config.limits.tokens_max,
            known: Mutex::default(),
            attempts: Semaphore::new(ATTEMPTS_MAX),
            stopped,
        })
    }

    pub(crate) fn count(&self) -> usize {
        self.known.lock().len()
    }

    /// # Errors
    /// [`Reason::Login`] only if the brokers have refused the token. After all other errors, a later attempt can succeed.
    pub(crate) async fn log_in(self: &Arc<Self>, token: &str) -> Result<Arc<Caller>, Close> {
        let hash = ring::digest::digest(&ring::digest::SHA256, token.as_bytes());
        let known = || self.known.lock().get(hash.as_ref()).cloned();
        if let Some(caller) = known() {
            return Ok(caller);
        }
        let _attempt = self.attempts.acquire().await;
        if let Some(caller) = known() {
            return Ok(caller);
        }
        match Client::connect_with(raw::with_token(&self.cluster, token)).await {
            Ok(client) => self.admit(hash.as_ref().to_vec(), client),
            Err(error) if error.kind() == ErrorKind::Denied => {
                Err(Reason::Login.because(error.message()))
            }
            Err(error) => {
                Err(Reason::Failed.because(format!("the brokers cannot check its token: {error}")))
            }
        }
    }

    fn admit(self: &Arc<Self>, hash: TokenHash, client: Client) -> Result<Arc<Caller>, Close> {
        let mut known = self.known.lock();
        if let Some(caller) = known.get(&hash) {
            return Ok(Arc::clone(caller));
        }
        if known.len() >= self.tokens_max {
            let Some((_, unused)) = known.extract_if(|_, caller| is_unused(caller)).next() else {
                let text = format!(
                    "{} other tokens are in use, which is the limit",
                    self.tokens_max
                );
                return Err(Reason::Limit.because(text));
            };
            unused.ended.cancel();
        }
        let ended = self.stopped.child_token();
        let caller = Caller::new(client.clone(), self.memory.share(), ended.clone());
        known.insert(hash.clone(), Arc::clone(&caller));
        let watch = Arc::clone(self).watch(hash, client, ended.clone());
        qute_env::task::spawn(ended.run_until_cancelled_owned(watch));
        Ok(caller)
    }

    async fn watch(self: Arc<Self>, hash: TokenHash, client: Client, ended: CancellationToken) {
        let mut used_at = Instant::now();
        loop {
            sleep(CHECK_INTERVAL).await;
            let checked = raw::check_login(&client).await;
            let mut known = self.known.lock();
            // After an eviction, the entry can be a later caller with the same token.
            if ended.is_cancelled() {
                return;
            }
            if !known.get(&hash).is_some_and(is_unused) {
                used_at = Instant::now();
            }
            let is_refused = checked.is_err_and(|error| error.kind() == ErrorKind::Denied);
            if is_refused || used_at.elapsed() >= UNUSED_MAX {
                known.remove(&hash);
                return ended.cancel();
            }
        }
    }
}

fn is_unused(caller: &Arc<Caller>) -> bool {
    Arc::strong_count(caller) == 1
}
