//! The producer reports a failure to one flush or close, which need not be that of the caller whose record it was. So the last
//! failure is kept here, and `_unflushed.py` decides who else hears of it.

use std::error::Error as _;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use qute_client::Undelivered;
use tokio_util::task::TaskTracker;

use crate::call::Call;
use crate::connection::Connection;
use crate::error::{Error, Result};
use crate::lock;

#[derive(Default)]
pub(crate) struct Flushes {
    failures: Mutex<Failures>,
}

#[derive(Default)]
struct Failures {
    count: u64,
    /// With [`Connection::closing`], because it does not concern a forked child or the next test.
    last: Option<(Error, TaskTracker)>,
}

impl Flushes {
    pub(crate) fn failed(&self) -> u64 {
        lock(&self.failures).count
    }

    /// Also fails if another flush has, since [`Self::failed`] was `since`.
    pub(crate) fn flush(self: Arc<Self>, connection: Arc<Connection>, since: u64) -> Call {
        // A task could take the failures just before its call is cancelled, and no later flush would report them.
        Call::inline(async move {
            if let Err(error) = connection.producer.flush().await {
                let error = Error::from(error);
                self.add(error.clone(), &connection);
                return Err(error);
            }
            if !connection.closing.is_empty() {
                connection.closing.wait().await;
            }
            self.check(&connection, since)
        })
    }

    pub(crate) fn close(
        self: Arc<Self>,
        connection: Arc<Connection>,
        timeout: Duration,
    ) -> Result<Call> {
        let closing = TaskTracker::clone(&connection.closing);
        closing.close();
        Call::detached(closing.track_future(async move {
            let closed = connection.client.close(timeout).await;
            if let Err(error) = &closed
                && error
                    .source()
                    .is_some_and(|it| it.downcast_ref::<Undelivered>().is_some())
            {
                self.add(error.clone().into(), &connection);
            }
            closed.map_err(Error::from)
        }))
    }

    fn add(&self, error: Error, connection: &Connection) {
        let mut failures = lock(&self.failures);
        failures.count += 1;
        failures.last = Some((error, connection.closing.clone()));
    }

    fn check(&self, connection: &Connection, since: u64) -> Result<()> {
        let failures = lock(&self.failures);
        match &failures.last {
            Some((error, of))
                if failures.count > since && TaskTracker::ptr_eq(of, &connection.closing) =>
            {
                Err(error.clone())
            }
            _ => Ok(()),
        }
    }
}
