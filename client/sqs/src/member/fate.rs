//! The jobs that no call gets.

use std::sync::Arc;
use std::time::Duration;

use qute_client::raw::{self, Loan};
use qute_client::{DeadLetter, ErrorKind, Producer};

use super::task::Task;
use crate::attributes::{RETENTION, RedrivePolicy};
use crate::message::body_of;
use crate::metrics::Event;
use crate::queue::Queue;
use crate::shared::Shared;

const FAILURE_PAUSE: Duration = Duration::from_secs(10);

pub(super) enum Fate {
    /// It is older than the retention period that the queue has named. Brokers delete only whole segments.
    Expired,
    DeadLetter(RedrivePolicy),
    /// For this cause.
    Parked(String),
}

impl Fate {
    /// The function returns `None` for a job that a call can get. It takes cluster time, so that a wrong clock here drops nothing.
    pub(super) fn judge(queue: &Queue, now_ms: u64) -> impl Fn(&Loan) -> Option<Self> {
        let policy = RedrivePolicy::of(&queue.settings);
        let period = RETENTION.set_in(&queue.settings);
        let kept_from_ms = period.map_or(0, |seconds| now_ms.saturating_sub(seconds * 1000));
        move |loan| match (&policy, &loan.refusal) {
            _ if loan.broker_time_ms < kept_from_ms => Some(Self::Expired),
            (Some(policy), _) if loan.attempt > policy.max_receive_count => {
                Some(Self::DeadLetter(policy.clone()))
            }
            (_, Some(refusal)) => Some(Self::Parked(refusal.message().to_owned())),
            _ if body_of(loan).is_none() => Some(Self::Parked(
                "an SQS consumer cannot receive it, because its value is no UTF-8 text".to_owned(),
            )),
            _ => None,
        }
    }

    pub(super) fn meet(self, task: &Task, loan: Loan) -> impl Future<Output = ()> + use<> {
        let (shared, producer) = (Arc::clone(&task.shared), task.producer.clone());
        async move {
            match self {
                Self::Expired => {
                    if shared.may_warn("expired") {
                        tracing::warn!(
                            queue = &*loan.topic,
                            "messages have outlasted the queue's MessageRetentionPeriod, and are dropped"
                        );
                    }
                    shared.metrics.count_messages(Event::Expired, 1);
                    loan.finish().await;
                }
                Self::DeadLetter(policy) => set_aside(&shared, &producer, &policy, loan).await,
                Self::Parked(cause) => park(&shared, loan, &cause),
            }
        }
    }
}

/// The letter is stored before the job is finished, so a crash in between repeats it.
async fn set_aside(shared: &Shared, producer: &Producer, policy: &RedrivePolicy, loan: Loan) {
    let cause = "it was received maxReceiveCount times, and not deleted";
    let mut letter =
        DeadLetter::to(policy.target()).record(&loan, &cause, policy.max_receive_count);
    raw::keep_id(&mut letter, &loan);
    match producer.send(letter).await {
        Ok(_) => {
            qute_env::reached("sqs.dead_letter");
            shared.metrics.count_messages(Event::DeadLettered, 1);
            loan.finish().await;
        }
        // It also recovers by itself once the caller has the right, or the queue is back.
        Err(error)
            if !matches!(
                error.cause().kind(),
                ErrorKind::TooLarge | ErrorKind::Invalid
            ) =>
        {
            if shared.may_warn("dead letter") {
                tracing::warn!(queue = &*loan.topic, %error, "a dead letter cannot be stored at present");
            }
            loan.fail(FAILURE_PAUSE);
        }
        Err(error) => {
            let cause = format!("its dead letter cannot be stored: {}", error.cause());
            park(shared, loan, &cause);
        }
    }
}

fn park(shared: &Shared, loan: Loan, cause: &str) {
    if shared.may_warn("parked") {
        let (partition, offset) = (loan.partition, loan.offset);
        tracing::warn!(
            queue = &*loan.topic,
            partition,
            offset,
            cause,
            "a job is parked"
        );
    }
    shared.metrics.count_messages(Event::Parked, 1);
    loan.park(cause);
}
