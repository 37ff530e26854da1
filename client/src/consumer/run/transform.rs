//! A run whose handler returns records, which are stored exactly once.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;

use super::schedule::Limits;
use super::{Consumer, Results, Run, RunPolicy, RunReport, Sink};
use crate::admin::unknown_partition;
use crate::client::Shared;
use crate::consumer::builder::find_topic;
use crate::env;
use crate::error::{Code, Error, Result};
use crate::producer::conditional::{PreparedRecord, check_batch};
use crate::queue::require_level;
use crate::record::{ConsumedRecord, Record};
use crate::retry::{Failure, HandlerError};
use crate::transform::{Outlet, Output};

impl Consumer {
    /// As [`Self::run`], for a handler that returns records. The results of each input are stored exactly once, through
    /// crashes, rebalances and new leaders. Those of one input partition keep its order.
    ///
    /// Handlers that finish at once are called one after the other, in the task that awaits this. One that blocks holds up
    /// all partitions and `stop` until the run has moved it to another thread: use `spawn_blocking`.
    ///
    /// After a crash, handlers and their side effects run again. **For the same input, a handler must choose the same
    /// topics, keys and partitions**; values may differ. An input that keeps failing holds up its partition. Dead letters
    /// are at least once. It needs a group, and feature level 3.
    ///
    /// ```no_run
    /// # use qute_client::{Client, ConsumedRecord, HandlerError, Record, Result, RunPolicy, shutdown_signal};
    /// async fn invoice(order: ConsumedRecord) -> Result<Option<Record>, HandlerError> {
    ///     Ok(order.key.is_some().then(|| order.copy_to("invoices")))
    /// }
    /// # async fn example(client: Client) -> Result<()> {
    /// let orders = client.consumer("orders").group("invoicing").open().await?;
    /// orders.transform(RunPolicy::default(), invoice, shutdown_signal()).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Self::run`]. [`crate::ErrorKind::Invalid`] in a queue, after a seek, or while records that were received before
    /// are open. An output topic that is missing, recreated or denied ends the run. Results that are too large make their
    /// input fail permanently.
    ///
    /// # Cancel safety
    /// As [`Self::run`]. No result is stored twice.
    #[doc(alias = "exactly_once", alias = "transaction", alias = "map")]
    pub async fn transform<H, F, R, E>(
        self,
        policy: RunPolicy,
        handler: H,
        stop: impl Future<Output = ()>,
    ) -> Result<RunReport>
    where
        H: Fn(ConsumedRecord) -> F + Send + Sync + 'static,
        F: Future<Output = Result<R, E>> + Send + 'static,
        R: IntoIterator<Item = Record>,
        E: Into<HandlerError>,
    {
        let handler = move |records: Vec<ConsumedRecord>| {
            let called = records.into_iter().next().map(&handler);
            async move {
                match called {
                    Some(called) => called.await.map(Vec::from_iter).map_err(Into::into),
                    None => Ok(Vec::new()),
                }
            }
        };
        self.transform_each(policy, handler, stop).await
    }

    /// As [`Self::transform`]. The handler gets one record in each call.
    pub(crate) async fn transform_each<F>(
        self,
        policy: RunPolicy,
        handler: impl Fn(Vec<ConsumedRecord>) -> F + Send + Sync + 'static,
        stop: impl Future<Output = ()>,
    ) -> Result<RunReport>
    where
        F: Future<Output = Result<Vec<Record>, HandlerError>> + Send + 'static,
    {
        if self.stream.source.loans().is_some() || !self.partitions.begin_transform() {
            let cause = "a transform needs all records in their order: no queue, no seek, and no unacknowledged record before it";
            return Err(Error::new(Code::InvalidArgument, cause));
        }
        let shared = Arc::clone(&self.shared);
        let handle = move |records: Vec<ConsumedRecord>| {
            let (input, shared) = (
                records.first().map_or(0, |it| it.offset),
                Arc::clone(&shared),
            );
            let called = handler(records);
            async move { prepare(&shared, input, called.await?).await }.boxed()
        };
        let limits = Limits {
            jobs: policy.concurrency,
            records: 1,
            wait: Duration::ZERO,
        };
        let outlet = Outlet::new(Arc::clone(&self.shared), Arc::clone(&self.partitions));
        let mut run = Run::new(self, policy, limits, Arc::new(handle));
        run.sink = Sink::Outlet(Box::new(outlet));
        run.until(stop).await
    }
}

/// Finds the topics of an input's results. What is wrong with the results is a failure of the input.
async fn prepare(
    shared: &Shared,
    input: u64,
    results: Vec<Record>,
) -> Result<Results, HandlerError> {
    let mut outputs = Vec::with_capacity(results.len());
    for record in results {
        let record =
            PreparedRecord::new(record, &shared.config.hooks).map_err(Failure::never_retry)?;
        let name = &record.record.topic;
        let mut topic = match shared.routing.known_topic(name) {
            Some(topic) => topic,
            None => match find_topic(shared, name).await {
                Ok(topic) => topic,
                Err(error) => return Ok(Err(error)),
            },
        };
        if let Some(partition) = record
            .record
            .partition
            .filter(|it| *it >= topic.partitions())
        {
            let deadline = env::deadline(shared.config.call_timeout);
            topic = shared.routing.topic_by_controller(name, deadline).await?;
            if partition >= topic.partitions() {
                return Err(Failure::never_retry(unknown_partition(&topic, partition)).into());
            }
        }
        record.check_size(&topic).map_err(Failure::never_retry)?;
        outputs.push(Output {
            input,
            topic,
            record,
        });
    }
    let bytes = outputs.iter().map(|it| it.record.bytes).sum();
    check_batch(shared, bytes).map_err(Failure::never_retry)?;
    Ok(Ok(outputs))
}

impl Run {
    pub(super) fn open_outlet(&mut self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            match self
                .consumer
                .group
                .as_ref()
                .filter(|_| self.sink.outlet().is_some())
            {
                Some(group) => require_level(&self.consumer.shared, group, "a transform").await,
                None => Ok(()),
            }
        })
    }

    /// Sends what may leave, and acknowledges the inputs whose results are stored.
    pub(super) fn advance_outlet(&mut self) {
        let Some(outlet) = self.sink.outlet_mut() else {
            return;
        };
        let advanced = outlet.advance();
        for inputs in outlet.take_stored() {
            inputs.ack();
        }
        if let Err(error) = advanced {
            self.sink = Sink::FailedOutlet;
            self.fail(error);
        }
    }
}
