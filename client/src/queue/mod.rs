//! The task of a queue's worker: it exchanges settlements for loans, and has the lent records fetched.
//!
//! ```text
//!  Partitions <---> Worker <--- Exchange, AwaitLoans ---> coordinator
//!                     '---> Reader <--- short fetch streams ---> leaders
//! ```
//!
//! The membership is that of any group. Its claims only decide which partitions this member watches for new records.
//!
//! At most two calls are under way: an exchange, which is repeated until it has an answer, and one that waits for work.
//! Each response lists everything that the member holds, so a lost one does no harm.
//!
//! | file | owns |
//! | --- | --- |
//! | `reader.rs` | which offsets are fetched, and what follows a failure |
//! | `cache.rs` | the last batches |

mod cache;
mod reader;

use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, OptionFuture};
use qute_proto::ids::MemberId;
use qute_proto::v1;
use tokio::time::{Instant, sleep};
use tonic::transport::Channel;
use tracing::{debug, warn};

use crate::client::Shared;
use crate::env;
use crate::error::{Code, Result};
use crate::net::{Backoff, Lane, groups_client, until};
use crate::partitions::Partitions;
use crate::routing::{Answering, Destination, RoutedRequest};
use crate::trace::{self, WarningLimit};
use reader::Reader;

/// The shortest time between two exchanges that only report ends.
const ENDS_INTERVAL: Duration = Duration::from_millis(2);

/// How a worker behaves.
pub(crate) struct WorkerConfig {
    pub(crate) group: Arc<str>,
    /// The consumer stops if lent records are deleted.
    pub(crate) fails_out_of_range: bool,
    pub(crate) cache_bytes: usize,
    /// Limit of the last exchanges.
    pub(crate) session_timeout: Duration,
}

#[derive(Clone)]
struct AwaitLoans(v1::ExchangeRequest);

impl RoutedRequest for AwaitLoans {
    type Answer = v1::ExchangeResponse;

    const LANE: Lane = Lane::Wait;
    /// The coordinator waits for 3 s.
    const TIMEOUT: Duration = Duration::from_secs(7);

    fn send(self, channel: Channel) -> Answering<Self::Answer> {
        Box::pin(async move { groups_client(channel).await_loans(self.0).await })
    }

    fn refusal(answer: &Self::Answer) -> Option<&v1::Error> {
        answer.error.as_ref()
    }
}

/// A call that is under way.
struct Call {
    /// What the member wanted when it was made.
    demand: v1::ExchangeRequest,
    /// For [`Partitions::receive_loans`].
    confirmed: u64,
    response: BoxFuture<'static, Result<v1::ExchangeResponse>>,
}

/// See the module header.
pub(crate) struct Worker {
    shared: Arc<Shared>,
    partitions: Arc<Partitions>,
    config: WorkerConfig,
    reader: Reader,
    exchange: Option<Call>,
    waiting: Option<Call>,
    coordinator_epoch: Option<u64>,
    /// Ends wait for settlements until then.
    ends_at: Instant,
}

impl Worker {
    pub(crate) fn new(
        shared: Arc<Shared>,
        partitions: Arc<Partitions>,
        config: WorkerConfig,
    ) -> Self {
        Self {
            reader: Reader::new(Arc::clone(&shared), Arc::clone(&partitions), &config),
            shared,
            partitions,
            config,
            exchange: None,
            waiting: None,
            coordinator_epoch: None,
            ends_at: env::now(),
        }
    }

    /// Runs until the consumer is closed, and its settlements are stored or lost.
    pub(crate) async fn run(mut self) {
        let mut give_up_at = None;
        loop {
            self.reader.fill();
            if let Some(is_settled) = self.partitions.is_closed_and_settled() {
                let at =
                    *give_up_at.get_or_insert_with(|| env::deadline(self.config.session_timeout));
                if is_settled || at <= env::now() {
                    return self.partitions.set_membership(None);
                }
            }
            let lingers_until = self.partitions.lingers_until();
            let may_exchange = lingers_until.is_none() && self.call() && self.exchange.is_none();
            let ends_at =
                (may_exchange && self.partitions.has_moved_ends()).then_some(self.ends_at);
            let due = ends_at
                .into_iter()
                .chain(give_up_at)
                .chain(lingers_until)
                .min();
            tokio::select! {
                biased;
                Some(response) = OptionFuture::from(self.exchange.as_mut().map(|it| &mut it.response)) => {
                    let call = self.exchange.take();
                    self.receive(call, response);
                }
                Some(response) = OptionFuture::from(self.waiting.as_mut().map(|it| &mut it.response)) => {
                    let call = self.waiting.take();
                    self.receive(call, response);
                }
                () = self.reader.changed() => {}
                () = self.partitions.loans_changed() => {}
                () = until(due), if due.is_some() => {}
            }
        }
    }

    /// Ends the calls that are out of date, and makes those that are needed. False while there is no session.
    fn call(&mut self) -> bool {
        let Some(mut demand) = self.partitions.demand() else {
            (self.exchange, self.waiting) = (None, None);
            return false;
        };
        demand.group = self.config.group.to_string();
        self.exchange
            .take_if(|call| call.demand.member_epoch != demand.member_epoch);
        self.waiting.take_if(|call| {
            let asked = &call.demand;
            (asked.member_epoch, asked.slots, &asked.skipped)
                != (demand.member_epoch, demand.slots, &demand.skipped)
        });
        if self.exchange.is_some() {
            return true;
        }
        if let Some((mut request, confirmed)) =
            self.partitions.take_exchange(self.ends_at <= env::now())
        {
            self.ends_at = env::deadline(ENDS_INTERVAL);
            request.group.clone_from(&demand.group);
            // The session may have changed since the demand was read.
            demand.member_epoch = request.member_epoch;
            self.exchange = Some(Call {
                demand,
                confirmed,
                response: self.ask(request),
            });
        } else if self.waiting.is_none() && self.partitions.wants_to_wait() {
            let response = self.ask(AwaitLoans(demand.clone()));
            self.waiting = Some(Call {
                demand,
                confirmed: 0,
                response,
            });
        }
        true
    }

    /// The session notices if the membership or the rights have ended, so the request is repeated until then.
    fn ask<R: RoutedRequest>(&self, request: R) -> BoxFuture<'static, Result<R::Answer>> {
        let (shared, group) = (Arc::clone(&self.shared), Arc::clone(&self.config.group));
        Box::pin(async move {
            let coordinator = Destination::Coordinator(Arc::clone(&group));
            let (mut backoff, mut warnings) =
                (Backoff::new(&shared.config), WarningLimit::default());
            loop {
                let deadline = env::deadline(shared.config.call_timeout.max(R::TIMEOUT));
                let error = match shared
                    .routing
                    .ask(&coordinator, deadline, request.clone())
                    .await
                {
                    Ok(answer) => return Ok(answer),
                    Err(failed) => failed.error,
                };
                match error.exact() {
                    Code::InvalidArgument | Code::Protocol | Code::Closed => return Err(error),
                    Code::StorageFull if warnings.is_due() => {
                        warn!(target: trace::GROUP, %group, %error, "the queue cannot settle or lend records");
                    }
                    _ => {
                        debug!(target: trace::GROUP, %group, %error, "no exchange with the coordinator")
                    }
                }
                sleep(backoff.step()).await;
            }
        })
    }

    fn receive(&mut self, call: Option<Call>, response: Result<v1::ExchangeResponse>) {
        let Some(Call {
            demand, confirmed, ..
        }) = call
        else {
            return;
        };
        let response = match response {
            Ok(response) => response,
            Err(error) => return self.partitions.stop(error),
        };
        if self.coordinator_epoch.replace(response.coordinator_epoch)
            != Some(response.coordinator_epoch)
        {
            self.partitions.report_all_ends();
        }
        let view = self.shared.routing.view();
        let name_of = |id| {
            view.topics
                .values()
                .find(|it| it.id == id)
                .map(|it| Arc::clone(&it.name))
        };
        if let Some(member) = MemberId::from_wire(&demand.member_id) {
            self.partitions.receive_loans(
                (member, demand.member_epoch),
                &response,
                confirmed,
                name_of,
            );
        }
    }
}

/// Refuses a feature below feature level 3, before anything is stored. An outage delays the answer.
pub(crate) async fn require_level(shared: &Shared, group: &str, feature: &str) -> Result<()> {
    let coordinator = Destination::Coordinator(group.into());
    let mut backoff = Backoff::new(&shared.config);
    loop {
        let request = v1::ExchangeRequest {
            group: group.to_owned(),
            ..v1::ExchangeRequest::default()
        };
        let deadline = env::deadline(shared.config.call_timeout);
        match shared.routing.ask(&coordinator, deadline, request).await {
            Ok(_) => return Ok(()),
            Err(failed) if failed.error.is_retriable() => sleep(backoff.step()).await,
            Err(failed) => return Err(failed.error.needing_upgrade(feature)),
        }
    }
}
