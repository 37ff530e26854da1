//! Lets partitions send to a busy broker in turn.
//!
//! A batch costs a broker about the same whatever its size. In a broker's queue it cannot grow; here it can. So only as many batches
//! are unanswered as keep the broker working, and the other partitions collect records until their turn, oldest first. Full batches
//! never wait.
//!
//! The limit follows the time that answers take. It rises while that is near the shortest one, as on a distant or idle broker, and
//! falls while batches queue there. Pure: the time is given.

use std::collections::VecDeque;
use std::time::Duration;

use qute_env::Threshold;
use tokio::time::Instant;

/// So many batches may always be unanswered.
const LIMIT_MIN: Threshold<usize> = Threshold::new("client.unanswered_batches_min", 8, &[1, 2]);
/// So may this part of the partitions that have records, which bounds the wait on a slow disk to as many answers.
const PARTITIONS_PART: usize = 8;
/// Turns begin once this part of the limit is free, so that the batches of such a round share messages and fsyncs.
const ROUND_PART: usize = 4;
/// An answer has been in a queue if it takes this much longer than twice the shortest.
const QUEUE_DELAY: Duration = Duration::from_millis(5);
/// Batches count as stuck after twice the usual time without any answer, but not sooner than this.
const STALL_MIN: Duration = Duration::from_millis(2);

/// A partition that waits for its turn.
pub(super) trait Waiter {
    /// Returns whether it has records to send.
    fn begin_turn(&self) -> bool;
}

/// The unanswered batches of one stream, and the partitions that wait for them.
#[derive(Debug)]
pub(super) struct Turns<W> {
    limit: usize,
    /// Without those that are stuck: requests up to `stuck_id`.
    unanswered: usize,
    stuck_id: u64,
    last_id: u64,
    /// Partitions whose turn has begun, and which have not sent yet.
    begun: usize,
    waiting: VecDeque<W>,
    /// Answers since the last turn began, while somebody has waited.
    passed_answers: usize,
    shortest_answer: Option<Duration>,
    usual_answer: Duration,
    /// The last answer, or what there was in its place.
    progress_at: Option<Instant>,
}

impl<W> Default for Turns<W> {
    fn default() -> Self {
        Self {
            limit: LIMIT_MIN.get(),
            unanswered: 0,
            stuck_id: 0,
            last_id: 0,
            begun: 0,
            waiting: VecDeque::new(),
            passed_answers: 0,
            shortest_answer: None,
            usual_answer: Duration::ZERO,
            progress_at: None,
        }
    }
}

impl<W: Waiter> Turns<W> {
    /// Whether a batch that is not full has to wait for its turn.
    pub(super) fn is_busy(&self) -> bool {
        !self.waiting.is_empty() || self.room() == 0
    }

    fn room(&self) -> usize {
        self.limit.saturating_sub(self.unanswered + self.begun)
    }

    /// Returns whether it is the only one, so that [`Self::stalls_at`] is new.
    pub(super) fn wait(&mut self, partition: W) -> bool {
        self.waiting.push_back(partition);
        self.waiting.len() == 1
    }

    /// Ids rise.
    pub(super) fn sent(&mut self, id: u64, now: Instant) {
        if self.unanswered == 0 {
            self.progress_at = Some(now);
        }
        self.last_id = id;
        self.unanswered += 1;
        self.begun = self.begun.saturating_sub(1);
    }

    /// `took`: `None` if the batch was not stored by this request. Such an answer is quick on any broker.
    pub(super) fn answered(&mut self, id: u64, took: Option<Duration>, now: Instant) {
        self.progress_at = Some(now);
        if let Some(took) = took {
            self.adjust_limit(took);
        }
        let partitions = self.waiting.len() + self.unanswered;
        self.limit = self
            .limit
            .max(LIMIT_MIN.get())
            .max(partitions / PARTITIONS_PART);
        if id > self.stuck_id {
            self.unanswered = self.unanswered.saturating_sub(1);
        }
        if self.unanswered == 0 {
            self.begun = 0;
        }
        if self.room() >= self.limit / ROUND_PART {
            self.begin_turns();
        }
        // Full batches can use up the limit for good.
        self.passed_answers += usize::from(!self.waiting.is_empty());
        if self.passed_answers > self.limit / 2 {
            self.begin_turn();
        }
    }

    fn adjust_limit(&mut self, took: Duration) {
        let shortest = self.shortest_answer.map_or(took, |it| it.min(took));
        self.usual_answer = match self.shortest_answer.replace(shortest) {
            Some(_) => (self.usual_answer * 7 + took) / 8,
            None => took,
        };
        if took > shortest * 2 + QUEUE_DELAY {
            self.limit = self.limit.saturating_sub(1);
        } else if self.is_busy() {
            self.limit = self.limit.saturating_add(1);
        }
    }

    /// When the unanswered batches count as stuck, unless an answer comes. `None`: nobody waits for them.
    pub(super) fn stalls_at(&self) -> Option<Instant> {
        let progress_at = self.progress_at.filter(|_| !self.waiting.is_empty())?;
        Some(progress_at + STALL_MIN.max(self.usual_answer * 2))
    }

    /// Batches that are stuck hold up nobody any more.
    pub(super) fn on_time(&mut self, now: Instant) {
        if self.stalls_at().is_some_and(|at| at <= now) {
            (self.unanswered, self.begun, self.stuck_id) = (0, 0, self.last_id);
            self.progress_at = Some(now);
            self.begin_turns();
        }
    }

    /// The stream has ended: nobody waits for it any more.
    pub(super) fn close(&mut self) {
        self.limit = usize::MAX;
        self.begin_turns();
    }

    fn begin_turns(&mut self) {
        while self.room() > 0 && !self.waiting.is_empty() {
            self.begin_turn();
        }
    }

    fn begin_turn(&mut self) {
        self.passed_answers = 0;
        if let Some(partition) = self.waiting.pop_front() {
            self.begun += usize::from(partition.begin_turn());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::rc::Rc;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Notes its number when its turn begins.
    struct Partition(usize, Rc<RefCell<VecDeque<usize>>>);

    impl Waiter for Partition {
        fn begin_turn(&self) -> bool {
            self.1.borrow_mut().push_back(self.0);
            true
        }
    }

    /// Partitions that always have records, and a broker whose answers take a time that depends on how many are unanswered.
    /// Returns the most that are unanswered in the second half, and the order in which the partitions have sent.
    fn run(partitions: usize, took: impl Fn(u32) -> Duration) -> (usize, Vec<usize>) {
        let (mut turns, now) = (Turns::default(), Instant::now());
        let (begun, mut unanswered) = (Rc::new(RefCell::new(VecDeque::new())), VecDeque::new());
        let (mut order, mut unanswered_max) = (Vec::new(), 0);
        let mut with_records = Vec::from_iter(0..partitions);
        let mut send = |turns: &mut Turns<Partition>, unanswered: &mut VecDeque<_>, partition| {
            order.push(partition);
            turns.sent(order.len() as u64, now);
            let took = took(u32::try_from(unanswered.len()).unwrap());
            unanswered.push_back((order.len() as u64, partition, took));
        };
        for step in 0..10_000 {
            for partition in begun.take() {
                send(&mut turns, &mut unanswered, partition);
            }
            for partition in with_records.drain(..) {
                match turns.is_busy() {
                    true => _ = turns.wait(Partition(partition, Rc::clone(&begun))),
                    false => send(&mut turns, &mut unanswered, partition),
                }
            }
            if step > 5000 {
                unanswered_max = unanswered_max.max(unanswered.len());
            }
            let (id, partition, took) = unanswered.pop_front().unwrap();
            turns.answered(id, Some(took), now);
            with_records.push(partition);
        }
        (unanswered_max, order)
    }

    #[test]
    fn broker_where_batches_queue_gets_few_at_once_and_all_partitions_in_turn() {
        let (unanswered_max, order) = run(400, |ahead| MS + MS * ahead);
        assert!((40..=50).contains(&unanswered_max), "{unanswered_max}");
        assert!(
            order
                .into_iter()
                .zip((0..400).cycle())
                .all(|(sent, due)| sent == due)
        );
    }

    #[test]
    fn distant_broker_gets_all_batches_at_once() {
        assert_eq!(run(400, |_| MS * 80).0, 400);
    }

    #[test]
    fn full_batches_do_not_starve_a_quiet_partition() {
        let (mut turns, now) = (Turns::default(), Instant::now());
        let begun = Rc::new(RefCell::new(VecDeque::new()));
        (1..=20).for_each(|id| turns.sent(id, now));
        turns.answered(1, Some(MS), now);
        turns.wait(Partition(7, Rc::clone(&begun)));
        for id in 2..=6 {
            turns.sent(id + 19, now);
            turns.answered(id, Some(MS * 50), now);
        }
        assert_eq!(begun.take(), [7]);
    }

    #[test]
    fn stuck_batches_hold_up_others_once_and_an_ended_stream_nobody() {
        let (mut turns, now) = (Turns::default(), Instant::now());
        let begun = Rc::new(RefCell::new(VecDeque::new()));
        turns.sent(1, now);
        turns.answered(1, Some(MS * 3), now);
        (2..10).for_each(|id| turns.sent(id, now));
        assert_eq!(turns.stalls_at(), None);
        for partition in 0..20 {
            assert_eq!(
                turns.wait(Partition(partition, Rc::clone(&begun))),
                partition == 0
            );
        }
        turns.on_time(now + MS * 5);
        assert!(begun.borrow().is_empty());
        turns.on_time(now + MS * 6);
        assert_eq!(begun.take(), Vec::from_iter(0..8));
        (10..18).for_each(|id| turns.sent(id, now));
        // Their late answers make no room.
        (2..6).for_each(|id| turns.answered(id, Some(MS * 100), now));
        assert!(begun.borrow().is_empty());
        turns.close();
        assert_eq!(begun.take(), Vec::from_iter(8..20));
        assert!(!turns.is_busy());
    }
}
