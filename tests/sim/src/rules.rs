//! Checks Raft's invariants and the safety rules at each step of each replica, so that a breach shows without the second
//! accident that would make it lose a record.
//!
//! | step | property |
//! | --- | --- |
//! | opening | The last synced vote and all acknowledged entries are there, and no truncated entry is. |
//! | vote | There is one vote and one leader for each term. |
//! | append | A term and an index name one entry, and a restarted leader has a new term. |
//! | apply | A majority has synced the entry. All replicas apply the same one and have the same state, and time never falls. |
//! | end offset, heartbeat of a group | A majority has heard the leader since the call, and the leader has all earlier commits. |
//! | deletion | The replica is no voter, and never becomes one again. |
//! | `/readyz` | Each voter has had a leader since it was opened. |
//!
//! At an opening, a flipped bit excuses the last flush batch, and other damage excuses everything. After a forced recovery,
//! a partition's majorities and deletions are judged again once a new leader has committed its voters.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Result, ensure};
use qute_env::facts::{self, Entry, Fact, Replica};
use qute_log::fs::SimFs;
use tokio::time::Instant;

/// A number of broken frames that excuses any loss.
pub(crate) const ANYTHING: usize = usize::MAX;

thread_local! {
    static GROUPS: RefCell<BTreeMap<(u128, u32), Group>> = const { RefCell::new(BTreeMap::new()) };
}

/// From now on, a breach on this thread is a panic of the broker in which it shows.
pub(crate) fn watch() {
    facts::set_monitor(|Replica { group, id }, fact| {
        let checked = GROUPS.with_borrow_mut(|all| all.entry(group).or_default().check(id, fact));
        let breach = checked.err().map(|it| it.to_string()).unwrap_or_default();
        let (topic, partition) = group;
        assert!(
            breach.is_empty(),
            "{breach} (replica {id} of {topic:032x}/{partition})"
        );
    });
}

/// All disks are lost, and a new cluster uses the same ids for its replicas.
pub(crate) fn forget_cluster() {
    GROUPS.take();
}

/// A forced recovery begins another history (S24).
pub(crate) fn forget_history() {
    GROUPS.with_borrow_mut(|all| {
        for group in all.values_mut() {
            *group = Group {
                forced_after: group.members.values().map(|it| it.vote.0).max(),
                members: std::mem::take(&mut group.members),
                ..Group::default()
            };
        }
    });
}

/// As [`forget_history`], if the stopped replicas have also gone back in time.
pub(crate) fn forget_disks() {
    forget_history();
    GROUPS.with_borrow_mut(|all| all.values_mut().for_each(|it| it.members.clear()));
}

/// Nothing is judged until the next [`watch`].
pub(crate) fn pause() {
    facts::set_monitor(|_, _| {});
}

/// The replica of a file in `topics/TOPIC_ID/PARTITION-REPLICA`.
fn replica_of(file: &Path) -> Option<Replica> {
    let mut names = file.to_str()?.rsplit('/').skip(1);
    let (partition, id) = names.next()?.split_once('-')?;
    let topic = u128::from_str_radix(&names.next()?.replace('-', ""), 16).ok()?;
    Some(Replica {
        group: (topic, partition.parse().ok()?),
        id: id.parse().ok()?,
    })
}

/// A fault destroys up to so many frames of the replica of this file. Returns false if the file is of no replica.
pub(crate) fn excuse(file: &Path, frames: usize) -> bool {
    let Some(Replica { group, id }) = replica_of(file) else {
        return false;
    };
    GROUPS.with_borrow_mut(|all| {
        let member = all.entry(group).or_default().members.entry(id).or_default();
        member.broken_frames = member.broken_frames.saturating_add(frames);
    });
    true
}

/// A fault can take anything from the replicas on this disk, so their next opening is not judged.
pub(crate) fn excuse_disk(disk: &SimFs) {
    for file in disk.files() {
        excuse(&file, ANYTHING);
    }
}

#[derive(Default)]
struct Member {
    /// The term and the candidate of its last synced vote.
    vote: (u64, Option<u64>),
    term_at_opening: u64,
    /// It has acknowledged the entries below this index.
    synced: u64,
    /// The same, whatever it has lost since.
    synced_max: u64,
    heard: BTreeMap<u64, Instant>,
    /// It has heard a leader since it was opened.
    has_followed: bool,
    is_deleted: bool,
    /// By faults since it was opened.
    broken_frames: usize,
    /// Indexes that are known to begin a flush batch.
    batch_starts: BTreeSet<u64>,
    /// The first entry that it has appended since it was opened or truncated.
    first_new: Option<Entry>,
}

struct Committed {
    entry: Entry,
    time_ms: u64,
    state: Option<u32>,
    /// When the first replica applied it.
    at: Instant,
}

#[derive(Default)]
struct Group {
    members: BTreeMap<u64, Member>,
    /// By term.
    leaders: BTreeMap<u64, u64>,
    /// Digests by term and index.
    appended: BTreeMap<(u64, u64), u32>,
    committed: BTreeMap<u64, Committed>,
    /// The committed sets of voters, by index.
    voters: BTreeMap<u64, Vec<Vec<u64>>>,
    /// The stored voters of the terms up to this one may not be those that count.
    forced_after: Option<u64>,
}

impl Group {
    fn check(&mut self, id: u64, fact: Fact) -> Result<()> {
        let member = self.members.entry(id).or_default();
        match fact {
            Fact::Opened {
                term,
                next_index,
                last_term,
            } => member.opened(term, next_index, last_term)?,
            Fact::Voted {
                term,
                candidate,
                has_won,
            } => {
                let (before, chosen) = std::mem::replace(&mut member.vote, (term, Some(candidate)));
                let is_other = term == before && chosen.is_some_and(|it| it != candidate);
                ensure!(
                    term >= before && (has_won || !is_other),
                    "S6: a second vote in term {term}"
                );
                if has_won {
                    let leader = *self.leaders.entry(term).or_insert(candidate);
                    ensure!(leader == candidate, "Raft: two leaders in term {term}");
                }
            }
            Fact::Appended(entry) => {
                member.first_new.get_or_insert(entry);
                member.batch_starts.split_off(&entry.index);
                member
                    .batch_starts
                    .extend((entry.index == member.synced).then_some(entry.index));
                let is_new = self
                    .appended
                    .insert((entry.term, entry.index), entry.digest);
                ensure!(
                    is_new.is_none_or(|it| it == entry.digest),
                    "S8, S10: another entry was {entry:?}"
                );
                let is_own = is_new.is_none() && self.leaders.get(&entry.term) == Some(&id);
                ensure!(
                    !is_own || entry.term > member.term_at_opening,
                    "S8: it leads on in term {}",
                    entry.term
                );
            }
            Fact::Synced { next_index } => {
                member.synced = next_index;
                member.synced_max = member.synced_max.max(next_index);
            }
            Fact::Truncating { next_index } => {
                (member.synced, member.first_new) = (member.synced.min(next_index), None)
            }
            Fact::Applied {
                entry,
                time_ms,
                state,
            } => self.applied(entry, time_ms, state)?,
            Fact::Members { index, voters } => {
                let is_deleted = |id| self.members.get(id).is_some_and(|it| it.is_deleted);
                let is_new =
                    self.forced_after.is_none() && self.voters.keys().next_back() < Some(&index);
                ensure!(
                    !is_new || !voters.iter().flatten().any(is_deleted),
                    "S16: a deleted replica is among {voters:?}"
                );
                let term = self.committed.get(&index).map(|it| it.entry.term);
                self.forced_after
                    .take_if(|last| term > Some(*last) && voters.len() == 1);
                self.voters.insert(index, voters);
            }
            Fact::Heard { term } => {
                member.heard.insert(term, Instant::now());
                member.has_followed = true;
            }
            Fact::Confirmed {
                term,
                since,
                next_index,
            } => self.confirmed(id, term, since, next_index)?,
            Fact::Ready => {
                let mut leaders = self.leaders.range(member.term_at_opening + 1..);
                let leads = leaders.any(|(_, leader)| *leader == id);
                ensure!(
                    leads || member.has_followed,
                    "S30: it has had no leader since it was opened"
                );
            }
            Fact::Deleting => {
                member.is_deleted = true;
                let votes = self.newest_voters().any(|it| it.contains(&id));
                ensure!(!votes, "S22: a voter is deleted");
            }
            _ => {}
        }
        Ok(())
    }

    fn newest_voters(&self) -> impl Iterator<Item = &Vec<u64>> {
        let newest = self.voters.values().next_back();
        newest
            .filter(|_| self.forced_after.is_none())
            .into_iter()
            .flatten()
    }

    fn applied(&mut self, entry: Entry, time_ms: u64, state: Option<u32>) -> Result<()> {
        if let Some(known) = self.committed.get(&entry.index) {
            ensure!(
                known.entry == entry,
                "Raft: {entry:?} is applied in place of {:?}",
                known.entry
            );
            ensure!(
                known.state == state,
                "S13: another replica had another state after {entry:?}"
            );
            return Ok(());
        }
        let before = self.committed.range(..entry.index).next_back();
        ensure!(
            before.is_none_or(|(_, it)| it.time_ms <= time_ms),
            "S19: the time falls at {entry:?}"
        );
        let at = Instant::now();
        self.committed.insert(
            entry.index,
            Committed {
                entry,
                time_ms,
                state,
                at,
            },
        );
        // The next membership counts already, and shares a set with this one.
        let has_it = |member: &Member, _| member.synced_max > entry.index;
        ensure!(
            entry.term == 0 || self.has_majority(has_it),
            "Raft: no majority has synced {entry:?}"
        );
        Ok(())
    }

    /// Whether most of one of the newest sets of voters count, or none is known.
    fn has_majority(&self, counts: impl Fn(&Member, u64) -> bool) -> bool {
        let counts = |id: &&u64| self.members.get(id).is_some_and(|it| counts(it, **id));
        let is_majority =
            |voters: &Vec<u64>| voters.iter().filter(counts).count() * 2 > voters.len();
        self.newest_voters().next().is_none() || self.newest_voters().any(is_majority)
    }

    fn confirmed(&self, leader: u64, term: u64, since: Instant, next_index: u64) -> Result<()> {
        let is_older = |index| self.committed.get(index).is_some_and(|it| it.at < since);
        ensure!(
            !is_older(&next_index),
            "S18: a confirmed leader lacks entry {next_index}"
        );
        let follows = |member: &Member, id| {
            id == leader || member.heard.get(&term).is_some_and(|at| *at >= since)
        };
        // Otherwise other voters may have answered.
        if self.voters.keys().next_back().is_some_and(is_older) {
            ensure!(
                self.has_majority(follows),
                "S18, S26: no majority has heard the leader of term {term} since it was asked"
            );
        }
        Ok(())
    }
}

impl Member {
    fn opened(&mut self, term: u64, next_index: u64, last_term: u64) -> Result<()> {
        let (broken, first_new) = (
            std::mem::take(&mut self.broken_frames),
            self.first_new.take(),
        );
        if broken != ANYTHING {
            ensure!(
                first_new.is_none_or(|it| next_index <= it.index || last_term >= it.term),
                "S3: truncated entries of term {last_term} are back"
            );
            // Damage looks like a torn tail only if no later flush batch has an intact frame.
            let ends = self.batch_starts.range(..self.synced).chain([&self.synced]);
            ensure!(
                term >= self.vote.0,
                "S6, S9: its vote of term {} is gone",
                self.vote.0
            );
            ensure!(
                Some(&next_index) >= ends.rev().nth(broken),
                "S2, S4, S5: the acknowledged entries {next_index}..{} are gone",
                self.synced
            );
        }
        if term != self.vote.0 {
            self.vote = (term, None);
        }
        self.has_followed = false;
        // Raft takes what it finds at an opening as synced.
        (self.term_at_opening, self.synced) = (term, next_index);
        self.synced_max = self.synced_max.max(next_index);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn entry(index: u64, digest: u32) -> Entry {
        Entry {
            term: 1,
            index,
            digest,
        }
    }

    fn applied(entry: Entry, time_ms: u64, state: u32) -> Fact {
        Fact::Applied {
            entry,
            time_ms,
            state: Some(state),
        }
    }

    fn voted(candidate: u64, has_won: bool) -> Fact {
        Fact::Voted {
            term: 1,
            candidate,
            has_won,
        }
    }

    /// Replica 1 of three leads. It and replica 2 have synced the entries up to 2, and it has applied entry 1.
    fn group() -> Group {
        let mut group = Group::default();
        let voters = vec![vec![1, 2, 3]];
        for (id, fact) in [
            (1, voted(1, true)),
            (1, Fact::Appended(entry(1, 7))),
            (1, Fact::Synced { next_index: 3 }),
            (2, Fact::Synced { next_index: 3 }),
            (1, applied(entry(1, 7), 10, 5)),
            (1, Fact::Members { index: 1, voters }),
            (4, Fact::Deleting),
            (
                1,
                Fact::Opened {
                    term: 1,
                    next_index: 3,
                    last_term: 1,
                },
            ),
        ] {
            group.check(id, fact).unwrap();
        }
        group
    }

    #[test]
    fn opening_may_lose_one_flush_batch_for_each_broken_frame_and_revives_nothing() {
        let opens = |broken_frames, next_index, last_term| {
            let mut member = Member {
                synced: 9,
                broken_frames,
                batch_starts: [3, 6, 9].into(),
                first_new: Some(entry(9, 7)),
                ..Member::default()
            };
            member.opened(1, next_index, last_term).is_ok()
        };
        assert!(opens(1, 6, 0) && opens(2, 3, 0) && opens(0, 10, 1));
        assert!(!opens(0, 8, 0) && !opens(1, 5, 0) && !opens(0, 10, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn each_breach_is_found() {
        let since = Instant::now() + Duration::from_secs(1);
        let confirmed = |next_index| Fact::Confirmed {
            term: 1,
            since,
            next_index,
        };
        let opened = |term, next_index| Fact::Opened {
            term,
            next_index,
            last_term: 1,
        };
        let voters = vec![vec![4]];
        for (id, fact, expected) in [
            (1, voted(2, false), "second vote"),
            (2, voted(2, true), "two leaders"),
            (1, opened(0, 3), "vote of term 1 is gone"),
            (1, opened(1, 2), "entries 2..3 are gone"),
            (2, Fact::Appended(entry(1, 8)), "another entry"),
            (1, Fact::Appended(entry(3, 8)), "leads on"),
            (2, applied(entry(1, 8), 10, 5), "in place of"),
            (2, applied(entry(1, 7), 10, 6), "another state"),
            (1, applied(entry(2, 7), 9, 5), "time falls"),
            (1, applied(entry(3, 7), 10, 5), "no majority has synced"),
            (1, confirmed(1), "lacks entry 1"),
            (1, confirmed(2), "no majority has heard"),
            (1, Fact::Ready, "no leader since"),
            (3, Fact::Deleting, "a voter is deleted"),
            (1, Fact::Members { index: 2, voters }, "a deleted replica"),
        ] {
            let breach = group().check(id, fact).unwrap_err().to_string();
            assert!(breach.contains(expected), "{breach}");
        }
    }
}
