//! When each program was frozen, and when it may have lost or left its session.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use super::facts::NEVER;
use crate::history::{Entry, Event, WATCH_INTERVAL};

/// A run that has reached its end takes so long at most to close.
const CLOSE_MAX: Duration = Duration::from_secs(16);

/// The end of a session.
pub(super) struct Lapse<'a> {
    program: &'a str,
    /// The session was valid until then.
    from: Duration,
    /// When the end was recorded.
    seen: Duration,
    /// The coordinator has lent nothing to that session after this time.
    gone: Duration,
    pub is_exit: bool,
    /// It was no confirmed leave.
    pub is_crash: bool,
}

#[derive(Default)]
pub(super) struct Sessions<'a> {
    slack: Duration,
    freezes: BTreeMap<&'a str, Vec<Range<Duration>>>,
    lapses: Vec<Lapse<'a>>,
    /// The programs that use `run`.
    pub runs: BTreeSet<&'a str>,
}

impl<'a> Sessions<'a> {
    pub fn new(entries: &'a [Entry], slack: Duration) -> Self {
        let mut this = Self {
            slack,
            ..Self::default()
        };
        let (mut stops, mut closed, mut bounded) =
            (BTreeMap::new(), BTreeSet::new(), BTreeSet::new());
        for &Entry { at, ref event } in entries {
            match event {
                Event::Frozen(program) => this.freezes.entry(program).or_default().push(at..NEVER),
                Event::Thawed(program) => {
                    if let Some(freeze) = this.freezes.entry(program).or_default().last_mut() {
                        freeze.end = at;
                    }
                }
                Event::UsesRun(program) => _ = this.runs.insert(program),
                Event::Subscribed(program, it) if it.is_bounded => _ = bounded.insert(program),
                Event::Stopping(program) => _ = stops.insert(program, at),
                Event::Closed(program) => _ = closed.insert(program),
                Event::SessionLost(program) | Event::Exited(program) => {
                    let is_exit = matches!(event, Event::Exited(_));
                    let unnoticed = if bounded.contains(program) {
                        CLOSE_MAX
                    } else {
                        2 * WATCH_INTERVAL
                    };
                    let from = this
                        .rewind(program, at, unnoticed)
                        .min(*stops.get(program).unwrap_or(&NEVER));
                    let is_crash = !(is_exit && closed.contains(program));
                    this.lapses.push(Lapse {
                        program,
                        from,
                        seen: at,
                        gone: NEVER,
                        is_exit,
                        is_crash,
                    });
                }
                Event::Workers { programs, asked } => {
                    this.note_gone(*asked, at, |name| programs.iter().all(|it| **it != *name))
                }
                Event::JobBegan(job) => {
                    this.note_gone(this.decided(&job.program, at), at, |name| {
                        *name == *job.program
                    })
                }
                _ => {}
            }
        }
        this
    }

    fn note_gone(&mut self, before: Duration, at: Duration, is_meant: impl Fn(&str) -> bool) {
        for lapse in &mut self.lapses {
            if lapse.gone == NEVER && lapse.seen < before && is_meant(lapse.program) {
                lapse.gone = at;
            }
        }
    }

    pub fn freezes(&self, program: &str) -> &[Range<Duration>] {
        self.freezes.get(program).map_or(&[], Vec::as_slice)
    }

    /// A time since which the program has run for at least `by`.
    fn rewind(&self, program: &str, at: Duration, by: Duration) -> Duration {
        let freezes = self
            .freezes(program)
            .iter()
            .rev()
            .filter(|it| it.start < at);
        freezes.fold(at.saturating_sub(by + self.slack), |from, freeze| {
            match freeze.end >= from {
                true => from.saturating_sub(freeze.end.min(at) - freeze.start),
                false => from,
            }
        })
    }

    /// The earliest time at which a client can have checked its lease for what its program does `at` this time.
    pub fn decided(&self, program: &str, at: Duration) -> Duration {
        self.rewind(program, at, Duration::ZERO)
    }

    /// Whether a freeze can lie between the two.
    pub fn has_just_thawed(&self, program: &str, at: Duration) -> bool {
        self.decided(program, at) + self.slack < at
    }

    /// The sessions of a program that may have ended between these times.
    pub fn lapses(
        &self,
        program: &str,
        [from, to]: [Duration; 2],
    ) -> impl Iterator<Item = &Lapse<'a>> {
        self.lapses.iter().filter(move |it| {
            it.from <= to && (it.is_exit || it.seen >= from) && it.program == program
        })
    }

    pub fn may_have_lapsed(&self, program: &str, between: [Duration; 2]) -> bool {
        self.lapses(program, between).next().is_some()
    }

    /// How many crashes the queue can have counted between these times.
    pub fn crashes(&self, [from, to]: [Duration; 2]) -> u32 {
        let of_workers = self
            .lapses
            .iter()
            .filter(|it| it.program.starts_with("worker"));
        of_workers
            .map(|it| u32::from(it.is_crash && it.from <= to && it.gone >= from))
            .sum()
    }
}
