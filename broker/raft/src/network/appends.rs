//! The stream of appends from a leader to one follower.
//!
//! `stream_append` is pipelined: appends leave as openraft hands them over, and answers are
//! yielded in the order of the appends. Three things that openraft expects of it:
//!
//! - it gives a request up by itself, because openraft waits for the end of every stream;
//! - when its input ends, its output ends once all answers are in;
//! - after an answer that is not a plain success it ends.
//!
//! After each commit, openraft hands over an append without entries that tells the follower. Where records are written all the time,
//! the next entries follow at once and tell it, too, so such an append waits for them for a moment. Otherwise, it would be half of
//! all messages. On a busy connection it waits longer, because each group then gets its next entries later.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::{Stream, StreamExt};
use openraft::RPCTypes;
use openraft::entry::RaftEntry;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use prost::Message as _;
use qute_env::Threshold;
use qute_proto::internal::PeerFrame;
use tokio::time::{Instant, Sleep, sleep_until};

use super::client::{ReplicaClient, RpcError, check_term, malformed, refused};
use crate::codec::{self, AppendAnswer, AppendOutcome};
use crate::peer::{PeerConnection, PendingAnswer, RequestError, Traffic, Urgency};
use crate::storage::checksum_of;
use crate::types::{DecodeError, LogId, TypeConfig, Vote};

/// A follower that has not answered an append for this long has lost it.
const APPEND_DEADLINE: Duration = Duration::from_secs(5);

/// For so long, an append that only tells the follower what is committed waits for entries that do it, too.
const COMMIT_DELAY: Duration = Duration::from_millis(2);

/// A connection with so many unanswered requests is busy.
const BUSY_REQUESTS: Threshold<usize> = Threshold::new("raft.busy_requests", 16, &[1]);
/// On a busy connection, a commit waits so many times as long as the last answer took, but no longer than this.
const BUSY_COMMIT_FACTOR: u32 = 16;
const BUSY_COMMIT_DELAY_MAX: Duration = Duration::from_secs(1);

/// Unanswered appends of one group, so that one group does not fill the connection.
const IN_FLIGHT_MAX: Threshold<usize> = Threshold::new("raft.appends_in_flight_max", 64, &[4, 16]);
const IN_FLIGHT_BYTES_MAX: Threshold<usize> = Threshold::new(
    "raft.append_bytes_in_flight_max",
    8 << 20,
    &[16 << 10, 128 << 10],
);

/// Sends the appends of `input`, and yields their answers.
pub(super) fn append_stream<S>(
    client: &mut ReplicaClient,
    input: S,
    heartbeat_wait: Duration,
) -> impl Stream<Item = Answer>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin,
{
    let stopped = client.network.stopped.clone().cancelled_owned();
    let session = Session {
        answer_wait: match client.appends {
            // A busy follower answers late, and repeats would keep it busy.
            Traffic::Control => heartbeat_wait * 2_u32.pow(client.timeouts.min(2)),
            Traffic::Data => APPEND_DEADLINE,
        },
        connection: client.connection(client.appends),
        client,
        input: Some(input),
        sent: None,
        commit: None,
        commit_delay: COMMIT_DELAY,
        timer: None,
        in_flight: VecDeque::new(),
        bytes: 0,
        is_new: true,
        ended: false,
    };
    futures::stream::unfold(session, |mut session| async move {
        let answer = session.next().await?;
        Some((answer, session))
    })
    .take_until(stopped)
}

/// How long the next commit waits, by an append that has just been answered and was sent `behind` so many requests.
fn commit_delay(behind: usize, sent_at: Instant) -> Duration {
    match behind >= BUSY_REQUESTS.get() {
        true => (sent_at.elapsed() * BUSY_COMMIT_FACTOR).clamp(COMMIT_DELAY, BUSY_COMMIT_DELAY_MAX),
        false => COMMIT_DELAY,
    }
}

/// An append on its way.
struct InFlight {
    answer: PendingAnswer,
    sent_at: Instant,
    vote: Vote,
    prev: Option<LogId>,
    last: Option<LogId>,
}

/// One run of `stream_append`.
struct Session<'s, S> {
    client: &'s mut ReplicaClient,
    connection: Arc<PeerConnection>,
    /// An append that has no answer after this time is lost.
    answer_wait: Duration,
    // None once it has ended.
    input: Option<S>,
    /// The last entry that was sent.
    sent: Option<LogId>,
    /// An append without entries, and until when it waits for one with entries.
    commit: Option<(AppendEntriesRequest<TypeConfig>, Instant)>,
    commit_delay: Duration,
    /// For the commit and for the oldest answer. It is kept, because moving it to a later time costs next to nothing.
    timer: Option<Pin<Box<Sleep>>>,
    in_flight: VecDeque<InFlight>,
    bytes: usize,
    is_new: bool,
    ended: bool,
}

enum StreamStep {
    Answer(Result<PeerFrame, RequestError>),
    Input(Option<AppendEntriesRequest<TypeConfig>>),
    /// No entries have followed the commit.
    CommitDue,
}

type Answer = Result<AppendResult<TypeConfig>, RpcError>;

impl<S> Session<'_, S>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin,
{
    /// The next answer, in the order of the appends.
    async fn next(&mut self) -> Option<Answer> {
        if self.ended {
            return None;
        }
        // S30: before the first append is built, so that its commit is current.
        if std::mem::take(&mut self.is_new) && self.client.appends == Traffic::Data {
            Box::pin(self.client.wait_to_retry()).await;
        }
        loop {
            let step = match poll_fn(|context| self.poll_step(context)).await {
                Some(step) => step,
                None => {
                    self.ended = true;
                    return None;
                }
            };
            let request = match step {
                StreamStep::Answer(answer) => {
                    let answer = self.answered(answer);
                    if let Ok(Err(AppendError::Conflict { log_id, .. })) = &answer {
                        Box::pin(self.client.report_reversion(*log_id)).await;
                    }
                    return Some(answer);
                }
                StreamStep::Input(Some(request)) if self.only_commits(&request) => {
                    let due = self.commit.take().map(|(_, due)| due);
                    let due = due.unwrap_or_else(|| Instant::now() + self.commit_delay);
                    self.commit = Some((request, due));
                    None
                }
                StreamStep::Input(Some(request)) => {
                    // It says what is committed by now.
                    self.commit = None;
                    Some(request)
                }
                StreamStep::Input(None) => {
                    self.input = None;
                    self.commit.take().map(|(request, _)| request)
                }
                StreamStep::CommitDue => self.commit.take().map(|(request, _)| request),
            };
            let Some(request) = request else {
                continue;
            };
            if let Err(error) = self.client.check_readable(&request) {
                self.ended = true;
                return Some(Err(error));
            }
            if let Err(error) = self.send(&request).await {
                return Some(Err(self.fail(error)));
            }
        }
    }

    /// Whether the append does nothing but tell what is committed, and may wait.
    fn only_commits(&self, request: &AppendEntriesRequest<TypeConfig>) -> bool {
        self.client.network.delays_commits
            && request.entries.is_empty()
            && self.sent.is_some()
            && request.prev_log_id == self.sent
    }

    /// Whichever comes first: the oldest answer, another append while there is room, or the end of a commit's wait.
    fn poll_step(&mut self, context: &mut Context<'_>) -> Poll<Option<StreamStep>> {
        let has_room =
            self.in_flight.len() < IN_FLIGHT_MAX.get() && self.bytes < IN_FLIGHT_BYTES_MAX.get();
        let mut answer_due = None;
        if let Some(oldest) = self.in_flight.front_mut() {
            if let Poll::Ready(answer) = oldest.answer.poll(context) {
                return Poll::Ready(Some(StreamStep::Answer(answer)));
            }
            answer_due = Some(oldest.sent_at + self.answer_wait);
        }
        if let Some(input) = self.input.as_mut().filter(|_| has_room) {
            if let Poll::Ready(request) = input.poll_next_unpin(context) {
                return Poll::Ready(Some(StreamStep::Input(request)));
            }
        } else if answer_due.is_none() {
            return Poll::Ready(None);
        }
        let commit_due = self.commit.as_ref().filter(|_| has_room);
        let commit_due = commit_due.map(|(_, due)| *due);
        let Some(due) = answer_due.into_iter().chain(commit_due).min() else {
            return Poll::Pending;
        };
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep_until(due)));
        if timer.deadline() != due {
            timer.as_mut().reset(due);
        }
        timer.as_mut().poll(context).map(|()| {
            Some(match answer_due == Some(due) {
                true => StreamStep::Answer(Err(RequestError::Timeout)),
                false => StreamStep::CommitDue,
            })
        })
    }

    async fn send(
        &mut self,
        request: &AppendEntriesRequest<TypeConfig>,
    ) -> Result<(), RequestError> {
        let mut frame = self.client.append_frame(request);
        if let Some(append) = &mut frame.append
            && let Some(prev) = self
                .client
                .unproven(request)
                .filter(|_| self.in_flight.is_empty())
            && let Some(log) = self.client.network.log.upgrade()
        {
            append.prev_checksum = Box::pin(checksum_of(&log, prev)).await;
        }
        if !request.entries.is_empty() && self.client.is_for_learner() {
            let bytes = frame.encoded_len() as u64;
            self.client.wait_for_copy_limit(bytes).await;
        }
        let sent_at = Instant::now();
        let deadline = sent_at + self.answer_wait;
        // A heartbeat may wait a moment for those of other groups; entries and commits do not.
        let urgency = match self.client.appends {
            Traffic::Control => Urgency::Lazy,
            Traffic::Data => Urgency::Now,
        };
        let answer = self.connection.send(frame, urgency, deadline).await?;
        let last = request.entries.last().map(RaftEntry::log_id);
        self.sent = last.or(self.sent);
        self.bytes += answer.frame_bytes;
        self.in_flight.push_back(InFlight {
            answer,
            sent_at,
            vote: request.vote,
            prev: request.prev_log_id,
            last: last.or(request.prev_log_id),
        });
        Ok(())
    }

    fn answered(&mut self, answer: Result<PeerFrame, RequestError>) -> Answer {
        let Some(append) = self.in_flight.pop_front() else {
            return Err(self.fail(RequestError::Timeout));
        };
        self.bytes -= append.answer.frame_bytes;
        self.commit_delay = commit_delay(append.answer.behind, append.sent_at);
        let answer = match answer {
            Ok(frame) => codec::append_answer_from_wire(frame.payload),
            Err(error) => {
                if let (RequestError::Refused(_), Some(log)) =
                    (&error, self.client.network.log.upgrade())
                {
                    // Perhaps for a checksum that does not match: then a repeat must not send the
                    // same bytes from memory.
                    let first = append.prev.map_or(0, |prev| prev.index + 1);
                    log.recheck_cached(first..append.last.map_or(0, |last| last.index + 1));
                }
                return Err(self.fail(error));
            }
        };
        self.client.refused_since = None;
        self.client.timeouts = 0;
        let response = match answer {
            Ok(AppendAnswer::Handled(response)) => response,
            Ok(AppendAnswer::Refused(reason)) => {
                self.ended = true;
                self.note_back_pressure();
                return Err(refused(reason));
            }
            Err(error) => {
                self.ended = true;
                return Err(malformed(&error));
            }
        };
        match response {
            AppendOutcome::Success => {
                self.client.acknowledged = append.last.map(|last| (append.vote, last));
                Ok(Ok(append.last))
            }
            AppendOutcome::PartialSuccess(upto) => {
                self.ended = upto != append.last;
                Ok(Ok(upto))
            }
            AppendOutcome::HigherVote(vote) => {
                self.ended = true;
                check_term(&vote, &append.vote)?;
                Ok(Err(AppendError::HigherVote(vote)))
            }
            AppendOutcome::Conflict => {
                self.ended = true;
                match append.prev {
                    Some(log_id) => Ok(Err(AppendError::Conflict { log_id, hint: None })),
                    // Nothing can conflict with the start of the log.
                    None => Err(malformed(&DecodeError::OutOfRange("outcome"))),
                }
            }
        }
    }

    /// It holds until the next attempt has a result.
    fn note_back_pressure(&self) {
        self.client
            .network
            .back_pressure
            .note(self.client.target, APPEND_DEADLINE);
    }

    fn fail(&mut self, error: RequestError) -> RpcError {
        self.ended = true;
        match error {
            RequestError::Timeout => self.client.timeouts += 1,
            RequestError::Refused(_) => {
                self.client.refused_since.get_or_insert_with(Instant::now);
            }
            RequestError::NotConnected(_) => self.client.refused_since = None,
        }
        // A connection that delivers other answers is congested, not stuck.
        if error == RequestError::Timeout
            && self.client.appends == Traffic::Data
            && self.connection.has_answered(APPEND_DEADLINE / 2)
        {
            self.note_back_pressure();
        }
        self.client
            .error(RPCTypes::AppendEntries, error, self.answer_wait)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn commit_waits_longer_only_on_a_busy_connection_and_a_second_at_most() {
        let (sent_at, ms) = (Instant::now(), Duration::from_millis);
        assert_eq!(commit_delay(16, sent_at), ms(2));
        tokio::time::advance(ms(10)).await;
        assert_eq!(commit_delay(15, sent_at), ms(2));
        assert_eq!(commit_delay(16, sent_at), ms(160));
        tokio::time::advance(ms(4000)).await;
        assert_eq!(commit_delay(16, sent_at), ms(1000));
    }
}
