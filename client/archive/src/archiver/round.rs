//! When what is archived.
//!
//! ```text
//! interval -> Taken -> Surveyed -> Measured -+-> Passed (topic a) -+-> Stored
//!                         ^                  +-> Passed (topic b) -+
//!                         +---- a backlog, or a retry -------------+
//! ```
//!
//! All that can wait is a future in one set, and ends with an [`Event`]. The loop itself waits for none of them in particular,
//! so a round begins on time also while a topic is still in the pass of an earlier one.

use std::time::Duration;

use futures::future::{BoxFuture, FutureExt as _};
use futures::stream::{FuturesUnordered, StreamExt as _};
use qute_env::time::unix_ms;
use tokio::time::{Instant, sleep, sleep_until};

use super::audit::Sweep;
use super::backups::{self, Backup, State};
use super::identity::Identity;
use super::progress::{Progress, Warner};
use super::survey::{self, Survey};
use super::topic::{Pass, Topic, is_transient};
use super::{Archiver, Health, Round};
use crate::error::{Error, Result};

const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(15);
/// How long records wait for a backup to be taken. A slower one gets a round of its own.
const BACKUP_WAIT_MAX: Duration = Duration::from_secs(2);
/// A review looks at all topics, so events share one.
const REVIEW_DELAY: Duration = Duration::from_millis(50);
/// While a pass hangs, no event says that the patience with its topic is over.
const REVIEW_EVERY: Duration = Duration::from_secs(1);
/// Sweeps are so many intervals apart, but within these limits.
const SWEEP_ROUNDS: u32 = 12;
const SWEEP_EVERY_MIN: Duration = Duration::from_secs(10);
const SWEEP_EVERY_MAX: Duration = Duration::from_secs(3600);

enum Event {
    Swept(Sweep),
    Taken(Result<Backup>),
    Surveyed(Round, Box<Result<Survey>>),
    /// Without a round if the store has not answered.
    Measured(Option<Round>, Vec<Topic>),
    Passed(Box<Topic>, Result<()>),
    Stored(Backup, Round, Result<()>),
}

struct Rounds<'a> {
    archiver: &'a Archiver,
    identity: Identity,
    to_end: bool,
    running: FuturesUnordered<BoxFuture<'a, Event>>,
    topics: Progress,
    /// The newest one.
    round: Round,
    /// The end of the interval.
    due: Instant,
    /// When the next survey begins.
    survey_at: Option<Instant>,
    last_survey: Instant,
    /// When the last sweep began.
    last_sweep: Instant,
    is_sweeping: bool,
    is_surveying: bool,
    /// When the last survey has found the topics. `None` if it has failed.
    listed_at: Option<Instant>,
    /// The last round in which the cluster and the store have answered.
    surveyed: Option<Round>,
    /// Whether they have in the last survey, and the store since.
    is_reachable: bool,
    is_starting: bool,
    /// Before the next retry.
    pause: Duration,
    /// What has kept the last survey from being whole.
    outage: Option<Error>,
    /// What was wrong with the set-up at the start.
    mistake: Option<Error>,
    backup: State,
    backup_error: Option<Error>,
    /// The last backup has not waited for all topics.
    is_backup_ahead: bool,
    /// The newest round has begun without a backup.
    is_backup_owed: bool,
    outages: Warner,
    late_topics: Warner,
    failed_backups: Warner,
}

pub(super) fn run(archiver: &Archiver, to_end: bool) -> BoxFuture<'_, Result<()>> {
    Box::pin(async move {
        *archiver.health.lock() = Health::default();
        *archiver.counted_at.lock() = None;
        let (mut warner, mut pause) = (Warner::default(), PAUSE_MIN);
        loop {
            let may_create = survey::may_create(archiver).await;
            let identity = Identity::establish(&archiver.archive, may_create).await;
            let awaits_cluster = identity
                .as_ref()
                .is_err_and(|it| it.cluster().is_some() && is_transient(it));
            let ended = match identity {
                Ok(identity) => Rounds::new(archiver, identity, to_end).run().await,
                Err(error) => Err(error),
            };
            // Nothing looks at the logs until the archive is established again.
            *archiver.counted_at.lock() = None;
            match ended {
                Err(error) if awaits_cluster || (archiver.is_persistent && !to_end) => {
                    note(archiver, &mut warner, &error);
                    archiver.health.lock().error = Some(error.to_string());
                }
                ended => return ended,
            }
            sleep(next_pause(&mut pause, archiver.every)).await;
        }
    })
}

impl<'a> Rounds<'a> {
    fn new(archiver: &'a Archiver, identity: Identity, to_end: bool) -> Self {
        let begun = Instant::now();
        Self {
            archiver,
            identity,
            to_end,
            running: FuturesUnordered::new(),
            topics: Progress::default(),
            round: Round {
                number: 0,
                begun,
                time_ms: unix_ms(),
            },
            due: begun,
            survey_at: None,
            last_survey: begun,
            last_sweep: begun,
            is_sweeping: false,
            is_surveying: false,
            listed_at: None,
            surveyed: None,
            is_reachable: false,
            is_starting: true,
            pause: PAUSE_MIN,
            outage: None,
            mistake: None,
            backup: State::Idle,
            backup_error: None,
            is_backup_ahead: false,
            is_backup_owed: false,
            outages: Warner::default(),
            late_topics: Warner::default(),
            failed_backups: Warner::default(),
        }
    }

    async fn run(&mut self) -> Result<()> {
        self.begin_round();
        loop {
            if let Some(ended) = self.review() {
                return ended;
            }
            let mut wake = self.next_review();
            loop {
                let event = tokio::select! {
                    biased;
                    Some(event) = self.running.next() => event,
                    () = sleep_until(wake) => break,
                };
                self.handle(event)?;
                if self.running.is_empty() {
                    break;
                }
                wake = wake.min(Instant::now() + REVIEW_DELAY);
            }
        }
    }

    fn next_review(&self) -> Instant {
        let times = [
            self.survey_at.filter(|_| !self.is_surveying),
            (!self.to_end).then_some(self.due),
        ];
        let limit = match self.running.is_empty() && self.survey_at.is_none() {
            true => self.archiver.every,
            false => REVIEW_EVERY,
        };
        times
            .into_iter()
            .flatten()
            .fold(Instant::now() + limit, Ord::min)
    }

    /// Starts what is due. Returns the result of the run once it has one.
    fn review(&mut self) -> Option<Result<()>> {
        let is_due = !self.to_end && Instant::now() >= self.due;
        if is_due {
            self.topics.mark_late(self.archiver.every);
            if let Some(warning) = self.topics.lateness() {
                self.late_topics.warn(self.archiver, &warning);
            }
        }
        self.topics.publish(self.archiver, self.surveyed);
        *self.archiver.counted_at.lock() = self.topics.counted_at(self.listed_at);
        self.store_backup();
        if matches!(self.backup, State::Idle)
            && let Some(ended) = self.outcome()
        {
            if ended.is_err() || !std::mem::take(&mut self.is_backup_ahead) {
                return Some(ended);
            }
            // A run that succeeds leaves a backup that is not ahead of its records.
            self.begin_round();
        }
        // A backup that has waited for the whole interval does not cost the next one its turn.
        if is_due || (self.is_backup_owed && matches!(self.backup, State::Idle)) {
            self.begin_round();
        }
        self.survey();
        None
    }

    fn outcome(&self) -> Option<Result<()>> {
        if !self.to_end {
            let failure = self.topics.total_failure();
            return failure.filter(|_| !self.archiver.is_persistent).map(Err);
        }
        if self.surveyed != Some(self.round) {
            return None;
        }
        let other = self.mistake.clone().or_else(|| self.backup_error.clone());
        Some(
            self.topics
                .outcome(self.round, self.archiver.allow_gaps)?
                .and(other.map_or(Ok(()), Err)),
        )
    }

    fn begin_round(&mut self) {
        let (archiver, begun) = (self.archiver, Instant::now());
        self.round = Round {
            number: self.round.number + 1,
            begun,
            time_ms: unix_ms(),
        };
        self.due = begun + archiver.every;
        self.sweep();
        self.is_backup_owed = !matches!(self.backup, State::Idle);
        if let (State::Idle, Some(take)) = (&self.backup, &archiver.backup) {
            self.backup = State::Busy;
            self.running
                .push(backups::take(take).map(Event::Taken).boxed());
            self.survey_by(begun + BACKUP_WAIT_MAX);
        } else {
            self.survey_by(begun);
        }
    }

    fn sweep(&mut self) {
        let archiver = self.archiver;
        let every = (archiver.every * SWEEP_ROUNDS).clamp(SWEEP_EVERY_MIN, SWEEP_EVERY_MAX);
        if !self.to_end && !self.is_sweeping && self.last_sweep.elapsed() >= every {
            (self.is_sweeping, self.last_sweep) = (true, self.round.begun);
            let sweep = Sweep::take(&archiver.archive, self.round.number, self.topics.watched());
            self.running.push(sweep.map(Event::Swept).boxed());
        }
    }

    fn survey_by(&mut self, time: Instant) {
        self.survey_at = Some(self.survey_at.map_or(time, |it| it.min(time)));
    }

    fn survey(&mut self) {
        if self.is_surveying {
            return;
        }
        let (archiver, round, now) = (self.archiver, self.round, Instant::now());
        let is_sound = self.is_reachable && self.outage.is_none();
        if is_sound && self.surveyed == Some(round) && self.topics.has_work(round) {
            self.survey_by(self.last_survey + PAUSE_MIN);
        } else if self.survey_at.is_none() {
            if !is_sound || self.topics.needs_retry(round) {
                self.survey_at = Some(now + next_pause(&mut self.pause, archiver.every));
            } else if self.running.is_empty() {
                self.pause = PAUSE_MIN;
            }
        }
        if self.survey_at.take_if(|it| *it <= now).is_some() {
            (self.is_surveying, self.last_survey) = (true, now);
            let survey = survey::take(archiver, self.identity, self.topics.names());
            self.running.push(
                survey
                    .map(move |it| Event::Surveyed(round, Box::new(it)))
                    .boxed(),
            );
        }
    }

    fn store_backup(&mut self) {
        let State::Waiting(backup, round) = &self.backup else {
            return;
        };
        let (archiver, backup, round) = (self.archiver, backup.clone(), *round);
        if self.is_reachable && self.surveyed >= Some(round) && self.topics.is_settled(round) {
            let manifest = self.topics.manifest(round);
            self.is_backup_ahead = !manifest.behind.is_empty();
            self.backup = State::Busy;
            self.running.push(Box::pin(async move {
                let result = backup.store(archiver, &manifest).await;
                Event::Stored(backup, round, result)
            }));
        }
    }

    /// An error ends the run.
    fn handle(&mut self, event: Event) -> Result<()> {
        match event {
            Event::Swept(sweep) => {
                *self.archiver.sweep.lock() = sweep;
                self.is_sweeping = false;
                // The audits do not wait for the next interval.
                self.round.number += 1;
                self.survey_by(Instant::now());
            }
            Event::Taken(taken) => {
                self.survey_at = Some(Instant::now());
                match taken {
                    Ok(backup) => {
                        // Ends that were read meanwhile do not count for it.
                        self.round.number += 1;
                        self.backup = State::Waiting(backup, self.round);
                    }
                    Err(error) => self.end_backup(Some(error), false),
                }
            }
            Event::Surveyed(round, survey) => match *survey {
                Ok(survey) => self.follow(round, survey)?,
                Err(error) => {
                    (self.is_surveying, self.is_reachable) = (false, false);
                    self.listed_at = None;
                    self.set_outage(Some(error))?;
                }
            },
            Event::Measured(round, topics) => self.start_passes(round, topics),
            Event::Passed(topic, result) => self.topics.finish(self.archiver, *topic, Some(result)),
            Event::Stored(backup, round, result) => {
                let can_retry = result.as_ref().is_err_and(is_transient);
                self.end_backup(result.err(), can_retry);
                if can_retry {
                    (self.backup, self.is_reachable) = (State::Waiting(backup, round), false);
                }
            }
        }
        Ok(())
    }

    fn follow(&mut self, round: Round, survey: Survey) -> Result<()> {
        let archiver = self.archiver;
        self.listed_at = Some(Instant::now());
        self.is_reachable = survey.store.is_ok();
        if self.is_reachable {
            self.surveyed = Some(round);
        }
        let errors = [survey.store.as_ref().err(), survey.commits.as_ref().err()];
        let outage = errors
            .into_iter()
            .flatten()
            .cloned()
            .min_by_key(is_transient);
        let is_empty = survey.topics.is_empty();
        let due = self.topics.update(archiver, survey, round);
        if std::mem::take(&mut self.is_starting) && !archiver.is_persistent {
            self.topics.check_start()?;
            self.mistake = self.topics.mistake();
        } else if is_empty && !archiver.is_persistent {
            archiver.warn_once("no topic matches".to_owned());
        }
        self.set_outage(outage)?;
        let round = self.is_reachable.then_some(round);
        let measured = survey::measure(archiver, due);
        self.running
            .push(measured.map(move |it| Event::Measured(round, it)).boxed());
        Ok(())
    }

    fn start_passes(&mut self, round: Option<Round>, topics: Vec<Topic>) {
        let archiver = self.archiver;
        self.is_surveying = false;
        let Some(round) = round else {
            // They were measured only for the number of their pending records.
            for topic in topics {
                self.topics.finish(archiver, topic, None);
            }
            return;
        };
        let pass = Pass {
            round,
            until: Instant::now() + archiver.every,
            identity: self.identity,
            to_end: self.to_end,
        };
        for topic in topics {
            let mut topic = Box::new(topic);
            self.running.push(Box::pin(async move {
                let result = topic.run(archiver, pass).await;
                Event::Passed(topic, result)
            }));
        }
    }

    fn set_outage(&mut self, outage: Option<Error>) -> Result<()> {
        if let Some(error) = &outage {
            if !is_transient(error) {
                return Err(error.clone());
            }
            note(self.archiver, &mut self.outages, error);
        }
        self.archiver.health.lock().error = outage.as_ref().map(Error::to_string);
        self.outage = outage;
        Ok(())
    }

    fn end_backup(&mut self, error: Option<Error>, can_retry: bool) {
        // A run to the end returns the error instead, unless it tries again.
        if let Some(error) = error.as_ref().filter(|_| !self.to_end || can_retry) {
            note(self.archiver, &mut self.failed_backups, error);
        }
        self.archiver.health.lock().backup_error = error.as_ref().map(Error::to_string);
        (self.backup, self.backup_error) = (State::Idle, error);
    }
}

fn note(archiver: &Archiver, warner: &mut Warner, error: &Error) {
    archiver.status.lock().failures += 1;
    warner.warn(archiver, &format!("{error}; trying again"));
}

fn next_pause(pause: &mut Duration, every: Duration) -> Duration {
    let present = (*pause).min(every.max(PAUSE_MIN));
    *pause = (present * 2).min(PAUSE_MAX);
    present
}
