//! A member of a queue that runs no handlers, and turns its loans into leases for its own callers (S49).

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use qute_proto::ids::PartitionId;

use super::{Consumer, Delivery, ReadError};
use crate::client::Client;
use crate::env;
use crate::error::{Error, Result};
use crate::loans::{Ledger, Loans, ms};
use crate::record::ConsumedRecord;

/// For the last batches that were fetched.
const CACHE_BYTES: usize = 4 << 20;

/// It borrows only what it [wants](Self::want). Dropping it leaves the queue in the background.
pub struct Lessee {
    consumer: Consumer,
    loans: Arc<Loans>,
}

/// A job that is lent to a [`Lessee`]. Dropping it counts no attempt.
pub struct Loan {
    delivery: Delivery,
    /// Why no handler may get it.
    pub refusal: Option<Error>,
}

/// Names a job by one of its leases.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lease {
    /// The job's partition.
    pub partition: PartitionId,
    /// The job's offset.
    pub offset: u64,
    /// The grant under which the lease has begun.
    pub grant: u64,
}

/// A job whose lease is committed.
#[derive(Debug, Clone)]
pub struct Leased {
    /// Its `attempt` counts this lease.
    pub record: ConsumedRecord,
    /// Any client can change it.
    pub lease: Lease,
    /// The cluster time of the job's first lease.
    pub first_ms: u64,
}

impl Lessee {
    /// Joins the queue of this name, for the topic of the same name.
    pub async fn open(client: &Client, name: &str) -> Result<Self> {
        let builder = client.consumer(name).queue(name).buffer_bytes(CACHE_BYTES);
        let consumer = builder.without_interceptors().open().await?;
        let loans = consumer.stream.source.loans().cloned();
        let loans = loans.ok_or_else(|| Error::config("only a queue has leases"))?;
        loans.with(Ledger::lend_for_leases);
        Ok(Self { consumer, loans })
    }

    /// Borrows up to so many jobs beyond those that [`Self::next`] has returned.
    pub fn want(&self, jobs: usize) {
        self.loans.with(|it| it.want(jobs));
    }

    /// # Errors
    /// The member has stopped.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn next(&mut self) -> Result<Loan> {
        let (delivery, refusal) = match self.consumer.next().await {
            Some(Ok(delivery)) => (delivery, None),
            Some(Err(ReadError::Refused { delivery, cause })) => (*delivery, Some(cause)),
            Some(Err(ReadError::Fatal(error))) => return Err(error),
            None => return Err(Error::closed("consumer")),
        };
        Ok(Loan { delivery, refusal })
    }

    /// Whether it has loans whose records have not arrived.
    #[must_use]
    pub fn is_fetching(&self) -> bool {
        self.loans.with(|it| !it.unread().is_empty())
    }

    /// A lower bound of the cluster time.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        self.loans.with(|it| it.cluster_time_ms(env::now()))
    }

    /// Returns its loans, and leaves the queue.
    pub async fn close(self, limit: Duration) -> Result<()> {
        self.consumer.close(limit).await
    }
}

impl Loan {
    /// Begins leases of this length, and returns those that are committed. The other jobs were finished or lent to somebody else.
    ///
    /// # Cancel safety
    /// The future has to run for as long as the lessee does, of which all these jobs have to be.
    pub fn lease_all(jobs: Vec<Self>, time: Duration) -> BoxFuture<'static, Vec<Leased>> {
        let Some((loans, _)) = jobs.first().and_then(|it| it.delivery.loan()) else {
            return Box::pin(std::future::ready(Vec::new()));
        };
        let (loans, now) = (Arc::clone(loans), env::now());
        let (begun, settled) = loans.with(|ledger| {
            let begun = jobs.iter().filter_map(|job| {
                let (_, id) = job.delivery.loan()?;
                let key = ledger.begin_lease(id, job.offset, ms(time), now)?;
                Some((key, ConsumedRecord::clone(job)))
            });
            (Vec::from_iter(begun), ledger.settled())
        });
        Box::pin(async move {
            loans.wait_for(|it| it.confirmed >= settled).await;
            loans.with(|ledger| {
                let leased = begun.into_iter().filter_map(|(key, record)| {
                    let (partition, grant, offset) = key;
                    Some(Leased {
                        first_ms: ledger.take_lease(&key)?,
                        lease: Lease {
                            partition,
                            offset,
                            grant,
                        },
                        record,
                    })
                });
                leased.collect()
            })
        })
    }

    /// Finishes the job without an attempt, and waits until the coordinator has answered.
    pub async fn finish(self) {
        let loans = self.delivery.loan().map(|(loans, _)| Arc::clone(loans));
        self.delivery.ack();
        if let Some(loans) = loans {
            let settled = loans.with(|it| it.settled());
            loans.wait_for(|it| it.confirmed >= settled).await;
        }
    }

    /// Counts a failed attempt, and has the job lent again after the pause.
    pub fn fail(self, pause: Duration) {
        self.delivery.fail(pause);
    }

    /// Has the job wait for an operator.
    pub fn park(self, cause: &str) {
        if let Some((loans, id)) = self.delivery.loan() {
            loans.park(id, self.offset, false, cause);
        }
    }
}

impl Deref for Loan {
    type Target = ConsumedRecord;

    fn deref(&self) -> &ConsumedRecord {
        &self.delivery
    }
}
