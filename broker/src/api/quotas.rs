//! How much each principal may use on this broker.
//!
//! A quota is used up to one second ahead. Then the broker reads the next batch later, or sends the next message later, and HTTP/2
//! passes the delay on: nothing is refused, and nobody tries again.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use qute_env::collections::HashMap;
use qute_env::rate::RateLimiter;
use qute_metrics::broker::THROTTLED;
use tokio::time::Instant;

/// What was not used can be used later, up to so much time.
const BURST: Duration = Duration::from_secs(1);
/// The same for partitions, which are counted by the hour.
const HOUR: Duration = Duration::from_secs(3600);
/// Principals that are remembered.
const PRINCIPALS_MAX: usize = 10_000;
/// The label of the quota that is not [`Used`].
const PARTITIONS: &str = "partitions";

pub(super) fn register_metrics() {
    for quota in [Used::BytesIn.label(), Used::BytesOut.label(), PARTITIONS] {
        drop(THROTTLED.with([quota]));
    }
}

fn per_second(per_hour: u64) -> f64 {
    per_hour as f64 / HOUR.as_secs_f64()
}

/// Uses an amount, and returns how long to wait before the next.
fn charge(limiter: &mut RateLimiter, amount: u64, per_second: f64) -> Duration {
    let now = Instant::now();
    let slot = limiter.reserve(amount, per_second, now);
    slot.end.saturating_duration_since(now)
}

struct Accounts {
    inbound: RateLimiter,
    outbound: RateLimiter,
    partitions: RateLimiter,
}

/// What principals have used lately. Cheap to clone; all clones are the same.
#[derive(Clone, Default)]
pub struct Quotas(Arc<Mutex<HashMap<Arc<str>, Accounts>>>);

/// What is counted by the second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Used {
    BytesIn,
    BytesOut,
}

impl Used {
    fn label(self) -> &'static str {
        match self {
            Self::BytesIn => "bytes_in",
            Self::BytesOut => "bytes_out",
        }
    }
}

/// Why partitions may not be made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum QuotaExceeded {
    /// Not now.
    For(Duration),
    /// The quota of an hour is less.
    Always,
}

impl Quotas {
    fn with<T>(&self, who: &Arc<str>, change: impl FnOnce(&mut Accounts) -> T) -> T {
        let mut all = self.0.lock();
        if all.len() >= PRINCIPALS_MAX && !all.contains_key(who) {
            all.clear();
        }
        let now = Instant::now();
        change(all.entry(Arc::clone(who)).or_insert_with(|| Accounts {
            inbound: RateLimiter::new(now, BURST),
            outbound: RateLimiter::new(now, BURST),
            partitions: RateLimiter::new(now.checked_sub(HOUR).unwrap_or(now), HOUR),
        }))
    }

    /// Notes that somebody has used something, and returns how long to wait before the next. `limit` is for a second; 0: there is
    /// none.
    pub(super) fn charge(&self, who: &Arc<str>, used: Used, amount: u64, limit: u64) -> Duration {
        if limit == 0 {
            return Duration::ZERO;
        }
        let pause = self.with(who, |accounts| match used {
            Used::BytesIn => charge(&mut accounts.inbound, amount, limit as f64),
            Used::BytesOut => charge(&mut accounts.outbound, amount, limit as f64),
        });
        if !pause.is_zero() {
            THROTTLED.with([used.label()]).increment(1);
        }
        pause
    }

    /// Takes partitions out of the quota of an hour; 0: there is none.
    pub(super) fn take_partitions(
        &self,
        who: &Arc<str>,
        count: u64,
        limit: u64,
    ) -> Result<(), QuotaExceeded> {
        if limit == 0 {
            return Ok(());
        }
        if count > limit {
            THROTTLED.with([PARTITIONS]).increment(1);
            return Err(QuotaExceeded::Always);
        }
        self.with(who, |accounts| {
            let wait = charge(&mut accounts.partitions, count, per_second(limit));
            if wait.is_zero() {
                return Ok(());
            }
            accounts.partitions.refund(count, per_second(limit));
            THROTTLED.with([PARTITIONS]).increment(1);
            Err(QuotaExceeded::For(wait))
        })
    }

    /// Gives partitions back that were taken and not made.
    pub(super) fn return_partitions(&self, who: &Arc<str>, count: u64, limit: u64) {
        if limit > 0 {
            self.with(who, |accounts| {
                accounts.partitions.refund(count, per_second(limit));
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn rate_stays_at_the_quota_after_a_second_of_burst() {
        let quotas = Quotas::default();
        let (alice, began) = (Arc::from("alice"), Instant::now());
        let mut bytes = 0;
        while began.elapsed() < Duration::from_secs(10) {
            bytes += 100;
            tokio::time::sleep(quotas.charge(&alice, Used::BytesIn, 100, 1000)).await;
        }
        assert!((10_000..=11_000).contains(&bytes), "{bytes}");
        let bob = Arc::from("bob");
        assert_eq!(quotas.charge(&bob, Used::BytesIn, 0, 1000), Duration::ZERO);
        assert_eq!(
            quotas.charge(&alice, Used::BytesOut, 1 << 40, 0),
            Duration::ZERO
        );
    }

    #[tokio::test(start_paused = true)]
    async fn partitions_that_were_not_made_can_be_made_later() {
        let quotas = Quotas::default();
        let alice = Arc::from("alice");
        let refused = quotas.take_partitions(&alice, 6, 5);
        assert_eq!(refused, Err(QuotaExceeded::Always));
        for _ in 0..3 {
            quotas.take_partitions(&alice, 5, 5).unwrap();
            quotas.return_partitions(&alice, 5, 5);
        }
        quotas.take_partitions(&alice, 5, 5).unwrap();
        let Err(QuotaExceeded::For(wait)) = quotas.take_partitions(&alice, 1, 5) else {
            panic!("the quota is used up");
        };
        tokio::time::advance(wait).await;
        quotas.take_partitions(&alice, 1, 5).unwrap();
    }
}
