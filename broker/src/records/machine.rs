//! The state machine of a records partition: the producer table and the log start.
//!
//! The records stay in the log, so the state is small: the producer table (S12), the log start
//! (S17), and the time of the last entry (S19). [`RecordsMachine::apply`] reads only the entry (S13),
//! so replicas that have applied the same entries have the same checkpoint, byte for byte. It runs on
//! the task that applies the log. The append queue and readers use [`RecordsState`], which is updated
//! before the replica publishes its new high watermark.
//!
//! Checkpoint, little endian. It has version 4 once a copy has begun, else version 3 with a fence, else version 2 once marks are enabled, and version 1 before:
//!
//! ```text
//! version u8 | log start u64 | next offset u64 | last broker time ms u64 | [copy] | [fence u32 | has marks u8] | [marks] | producer table (rest)
//! copy: has ended u8 | [end offset u64 | end time ms u64]
//! ```
//!
//! Command, little endian, version 1: `version u8 | kind u8 | body`. Kind 1, *log start*: offset u64. Kind 2, *begin
//! segment*: no body. Kind 3, *enable marks* (feature level 3): no body. Kind 4, *fence* (feature level 4): partitions u32.
//! Kinds 5, *begin copy*, and 6, *end copy* (feature level 5): no body.

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use parking_lot::Mutex;
use qute_proto::MARK_EPOCH;
use qute_proto::batch::BatchHeader;
use qute_proto::ids::{Offset, ProducerId};

use super::marks::Marks;
use super::producer_ages::ProducerAges;
use super::producers::{ProducerTable, SequenceRange};
use qute_log::{EntryKind, LogEntry};
use qute_raft::{RestoreError, StateMachine, UnknownCommand};

const CHECKPOINT_VERSION: u8 = 1;
const CHECKPOINT_VERSION_MARKS: u8 = 2;
const CHECKPOINT_VERSION_FENCE: u8 = 3;
const CHECKPOINT_VERSION_COPY: u8 = 4;
const COMMAND_VERSION: u8 = 1;
const KIND_LOG_START: u8 = 1;
const KIND_BEGIN_SEGMENT: u8 = 2;
const KIND_ENABLE_MARKS: u8 = 3;
const KIND_FENCE: u8 = 4;
const KIND_BEGIN_COPY: u8 = 5;
const KIND_END_COPY: u8 = 6;

/// S39: whether a partition is filled with batches that keep their broker times.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CopyState {
    /// No entry has had a time, so there has been no record either.
    Possible,
    /// The log began with other entries.
    Impossible,
    /// All batches are copied ones.
    Running,
    /// The records below `offset` are copied ones, whose age counts from `time_ms`.
    Ended { offset: Offset, time_ms: u64 },
}

impl CopyState {
    /// The time from which the age of a record with this broker time counts.
    #[must_use]
    pub fn age_from_ms(self, broker_time_ms: u64) -> u64 {
        match self {
            Self::Possible | Self::Impossible => broker_time_ms,
            Self::Running => u64::MAX,
            Self::Ended { time_ms, .. } => time_ms.max(broker_time_ms),
        }
    }
}

#[derive(Debug, Default, Clone, PartialEq, Eq)]
struct State {
    producers: ProducerTable,
    /// `None` until they are enabled.
    marks: Option<Marks>,
    /// S36: see [`RecordsCommand::Fence`]; 0 without one.
    fence: u32,
    /// `None` until a copy begins.
    copy: Option<CopyState>,
    log_start: Offset,
    /// One past the last applied record.
    next_offset: Offset,
    /// The largest time of an applied entry, Unix milliseconds.
    last_time_ms: u64,
}

/// The applied state as the append queue and readers see it. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct RecordsState {
    /// Locked only for a look-up or an insertion.
    state: Arc<Mutex<State>>,
    /// Not replicated. Locked only within `state`.
    ages: Arc<Mutex<ProducerAges>>,
}

impl RecordsState {
    /// First readable offset (S17).
    #[must_use]
    pub fn log_start(&self) -> Offset {
        self.state.lock().log_start
    }

    /// The largest time of an applied entry, Unix milliseconds.
    #[must_use]
    pub fn last_time_ms(&self) -> u64 {
        self.state.lock().last_time_ms
    }

    /// Calls `look` with the producer table, which is locked until it returns.
    pub fn with_producers<T>(&self, look: impl FnOnce(&ProducerTable) -> T) -> T {
        look(&self.state.lock().producers)
    }

    /// See [`ProducerTable::has_room`].
    #[must_use]
    pub fn has_room_for(&self, producer: ProducerId, in_flight: usize, now_ms: u64) -> bool {
        self.with_producers(|table| {
            let old_index = self.ages.lock().old_index(table);
            table.has_room(producer, in_flight, now_ms, old_index)
        })
    }

    /// See [`RecordsCommand::Fence`]; 0 without one.
    #[must_use]
    pub fn fence(&self) -> u32 {
        self.state.lock().fence
    }

    /// As of the last applied entry.
    #[must_use]
    pub fn copy_state(&self) -> CopyState {
        self.state.lock().copy_state()
    }

    /// Calls `look` with the marks, if they are enabled.
    pub fn with_marks<T>(&self, look: impl FnOnce(&Marks) -> T) -> Option<T> {
        self.state.lock().marks.as_ref().map(look)
    }
}

/// A command to a records partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordsCommand {
    /// Records below this offset can no longer be read. The log start never decreases and never
    /// exceeds the high watermark.
    LogStart(Offset),
    /// The log begins a new segment with this command, on every replica. The records in front of it can then be deleted.
    BeginSegment,
    /// From here on, batches with [`MARK_EPOCH`] move marks. Earlier ones are those of ordinary producers (S13).
    EnableMarks,
    /// S36: from here on, the log has no batch whose keys were routed by fewer partitions than these.
    Fence(u32),
    /// S39: from here on, all batches are copied ones. It has no effect unless a copy is possible.
    BeginCopy,
    /// S39: the copied records age from the time of this entry, also if their copy has ended before.
    EndCopy,
}

impl RecordsCommand {
    /// The payload of the log entry.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(10);
        out.put_u8(COMMAND_VERSION);
        match self {
            Self::LogStart(offset) => {
                out.put_u8(KIND_LOG_START);
                out.put_u64_le(offset.0);
            }
            Self::BeginSegment => out.put_u8(KIND_BEGIN_SEGMENT),
            Self::EnableMarks => out.put_u8(KIND_ENABLE_MARKS),
            Self::BeginCopy => out.put_u8(KIND_BEGIN_COPY),
            Self::EndCopy => out.put_u8(KIND_END_COPY),
            Self::Fence(partitions) => {
                out.put_u8(KIND_FENCE);
                out.put_u32_le(*partitions);
            }
        }
        out.freeze()
    }

    /// Reads a command; `None` if this version does not know it.
    #[must_use]
    pub fn decode(mut input: &[u8]) -> Option<Self> {
        if input.try_get_u8().ok()? != COMMAND_VERSION {
            return None;
        }
        match input.try_get_u8().ok()? {
            KIND_LOG_START => {
                let offset = input.try_get_u64_le().ok()?;
                input.is_empty().then_some(Self::LogStart(Offset(offset)))
            }
            KIND_BEGIN_SEGMENT => input.is_empty().then_some(Self::BeginSegment),
            KIND_ENABLE_MARKS => input.is_empty().then_some(Self::EnableMarks),
            KIND_BEGIN_COPY => input.is_empty().then_some(Self::BeginCopy),
            KIND_END_COPY => input.is_empty().then_some(Self::EndCopy),
            KIND_FENCE => {
                let partitions = input.try_get_u32_le().ok()?;
                input.is_empty().then_some(Self::Fence(partitions))
            }
            _ => None,
        }
    }
}

/// See the module.
#[derive(Debug, Default)]
pub struct RecordsMachine {
    shared: RecordsState,
}

impl RecordsMachine {
    /// The checkpoint of a partition whose first record gets this offset.
    #[must_use]
    pub fn empty_at(offset: Offset) -> Bytes {
        let state = State {
            log_start: offset,
            next_offset: offset,
            ..State::default()
        };
        state.encode()
    }

    /// The state before the first entry.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// A view of the state, for the append queue and readers.
    #[must_use]
    pub fn state(&self) -> RecordsState {
        self.shared.clone()
    }
}

impl State {
    fn copy_state(&self) -> CopyState {
        self.copy.unwrap_or(match self.last_time_ms {
            0 => CopyState::Possible,
            _ => CopyState::Impossible,
        })
    }

    fn apply_batch(&mut self, entry: &LogEntry) {
        self.next_offset = Offset(entry.end_offset());
        // S39: its sequence or mark belongs to another log.
        if self.copy == Some(CopyState::Running) {
            return;
        }
        // The append queue has verified the header. A batch without a producer id is not in the table.
        let Some(stamp) = BatchHeader::parse(&entry.payload)
            .ok()
            .and_then(|header| SequenceRange::of(&header))
        else {
            return;
        };
        if let Some(marks) = self.marks.as_mut().filter(|_| stamp.epoch == MARK_EPOCH) {
            return marks.record(
                stamp.producer,
                stamp.base_sequence,
                entry.index,
                self.last_time_ms,
            );
        }
        let base_offset = Offset(entry.base_offset);
        self.producers
            .record(&stamp, base_offset, entry.index, self.last_time_ms);
    }

    fn apply_command(&mut self, command: RecordsCommand) {
        match command {
            RecordsCommand::LogStart(offset) => {
                self.log_start = self.log_start.max(offset.min(self.next_offset));
            }
            RecordsCommand::EnableMarks => _ = self.marks.get_or_insert_default(),
            RecordsCommand::Fence(partitions) => self.fence = partitions,
            RecordsCommand::BeginCopy if self.copy_state() == CopyState::Possible => {
                self.copy = Some(CopyState::Running);
            }
            RecordsCommand::EndCopy => {
                let offset = match self.copy_state() {
                    CopyState::Possible | CopyState::Impossible => return,
                    CopyState::Running => self.next_offset,
                    CopyState::Ended { offset, .. } => offset,
                };
                let time_ms = self.last_time_ms;
                self.copy = Some(CopyState::Ended { offset, time_ms });
            }
            RecordsCommand::BeginCopy | RecordsCommand::BeginSegment => {}
        }
    }

    fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        out.put_u8(match self.marks {
            _ if self.copy.is_some() => CHECKPOINT_VERSION_COPY,
            _ if self.fence != 0 => CHECKPOINT_VERSION_FENCE,
            Some(_) => CHECKPOINT_VERSION_MARKS,
            None => CHECKPOINT_VERSION,
        });
        out.put_u64_le(self.log_start.0);
        out.put_u64_le(self.next_offset.0);
        out.put_u64_le(self.last_time_ms);
        match self.copy_state() {
            CopyState::Possible | CopyState::Impossible => {}
            CopyState::Running => out.put_u8(0),
            CopyState::Ended { offset, time_ms } => {
                out.put_u8(1);
                out.put_u64_le(offset.0);
                out.put_u64_le(time_ms);
            }
        }
        if self.fence != 0 || self.copy.is_some() {
            out.put_u32_le(self.fence);
            out.put_u8(self.marks.is_some().into());
        }
        if let Some(marks) = &self.marks {
            marks.encode(&mut out);
        }
        self.producers.encode(&mut out);
        Bytes::from(out)
    }

    fn decode(mut input: &[u8]) -> Result<Self, RestoreError> {
        let short = |_| RestoreError::new("shorter than its fixed part");
        let version = input.try_get_u8().map_err(short)?;
        if !(CHECKPOINT_VERSION..=CHECKPOINT_VERSION_COPY).contains(&version) {
            return Err(RestoreError::new(format!(
                "version {version}, this broker reads up to {CHECKPOINT_VERSION_COPY}"
            )));
        }
        Ok(Self {
            log_start: Offset(input.try_get_u64_le().map_err(short)?),
            next_offset: Offset(input.try_get_u64_le().map_err(short)?),
            last_time_ms: input.try_get_u64_le().map_err(short)?,
            copy: match version {
                CHECKPOINT_VERSION_COPY => Some(match input.try_get_u8().map_err(short)? {
                    0 => CopyState::Running,
                    _ => CopyState::Ended {
                        offset: Offset(input.try_get_u64_le().map_err(short)?),
                        time_ms: input.try_get_u64_le().map_err(short)?,
                    },
                }),
                _ => None,
            },
            fence: match version {
                CHECKPOINT_VERSION_FENCE.. => input.try_get_u32_le().map_err(short)?,
                _ => 0,
            },
            marks: match version {
                CHECKPOINT_VERSION => None,
                CHECKPOINT_VERSION_FENCE.. if input.try_get_u8().map_err(short)? == 0 => None,
                _ => Some(
                    Marks::decode(&mut input)
                        .ok_or_else(|| RestoreError::new("malformed marks"))?,
                ),
            },
            producers: ProducerTable::decode(input)
                .map_err(|error| RestoreError::new(error.to_string()))?,
        })
    }
}

impl StateMachine for RecordsMachine {
    // S13: the result depends only on this entry and the entries before it.
    fn apply(&mut self, entry: &LogEntry) -> Result<Bytes, UnknownCommand> {
        let mut state = self.shared.state.lock();
        state.last_time_ms = state.last_time_ms.max(entry.time_ms);
        match entry.kind {
            EntryKind::Batch => state.apply_batch(entry),
            EntryKind::Command => {
                let command = RecordsCommand::decode(&entry.payload);
                state.apply_command(command.ok_or(UnknownCommand(entry.index))?);
            }
            EntryKind::Blank | EntryKind::Membership => {}
        }
        Ok(Bytes::new())
    }

    fn segment_rule(&self) -> fn(&LogEntry) -> bool {
        |entry| {
            entry.kind == EntryKind::Command
                && RecordsCommand::decode(&entry.payload) == Some(RecordsCommand::BeginSegment)
        }
    }

    fn checkpoint(&self) -> Bytes {
        self.shared.state.lock().encode()
    }

    fn restore(&mut self, checkpoint: &[u8]) -> Result<(), RestoreError> {
        let restored = if checkpoint.is_empty() {
            State::default()
        } else {
            State::decode(checkpoint)?
        };
        *self.shared.state.lock() = restored;
        Ok(())
    }

    fn log_start(&self) -> Offset {
        self.shared.state.lock().log_start
    }
}

#[cfg(test)]
mod tests {
    use super::super::producers::SequenceCheck;
    use proptest::prelude::*;
    use qute_proto::batch::{BatchBuilder, Codec, ProducerStamp, RecordRef};
    use qute_proto::ids::ProducerId;

    use super::*;

    fn batch(producer: u64, base_sequence: u64) -> Bytes {
        let mut builder = BatchBuilder::new(1 << 20);
        let record = RecordRef {
            key: None,
            value: Some(b"v"),
            headers: &[],
            timestamp_ms: 1,
        };
        builder.push(&record).unwrap();
        builder.finish(Codec::None).unwrap().seal(ProducerStamp {
            producer_id: ProducerId(producer),
            epoch: 0,
            base_sequence,
        })
    }

    fn entry(index: u64, kind: EntryKind, base_offset: u64, time: u64, payload: Bytes) -> LogEntry {
        LogEntry {
            term: 1,
            index,
            kind,
            base_offset,
            records: u32::from(kind == EntryKind::Batch),
            time_ms: time,
            checksum: 0,
            payload,
        }
    }

    fn log_start(index: u64, end: u64, offset: u64) -> LogEntry {
        let command = RecordsCommand::LogStart(Offset(offset)).encode();
        entry(index, EntryKind::Command, end, 9, command)
    }

    #[test]
    fn batch_enters_the_table_when_applied() {
        let mut machine = RecordsMachine::new();
        machine
            .apply(&entry(1, EntryKind::Blank, 0, 0, Bytes::new()))
            .unwrap();
        machine
            .apply(&entry(2, EntryKind::Batch, 0, 5, batch(7, 0)))
            .unwrap();
        let retried = SequenceRange {
            producer: ProducerId(7),
            epoch: 0,
            base_sequence: 0,
            records: 1,
        };
        assert_eq!(
            machine
                .state()
                .with_producers(|table| table.check(&retried)),
            SequenceCheck::Duplicate(Offset(0))
        );
        assert_eq!(machine.state().last_time_ms(), 5);
    }

    #[test]
    fn log_start_never_goes_back_and_never_passes_the_end() {
        let mut machine = RecordsMachine::new();
        for n in 0..4 {
            machine
                .apply(&entry(n, EntryKind::Batch, n, 5, batch(7, n)))
                .unwrap();
        }
        machine.apply(&log_start(4, 4, 2)).unwrap();
        assert_eq!(machine.log_start(), Offset(2));
        machine.apply(&log_start(5, 4, 1)).unwrap();
        assert_eq!(machine.log_start(), Offset(2));
        machine.apply(&log_start(6, 4, 100)).unwrap();
        assert_eq!(machine.log_start(), Offset(4));
    }

    #[test]
    fn s25_unknown_command_is_an_error_and_changes_nothing() {
        let mut machine = RecordsMachine::new();
        let before = machine.checkpoint();
        let payload = Bytes::from_static(&[9, 9]);
        let applied = machine.apply(&entry(1, EntryKind::Command, 0, 0, payload));
        assert_eq!(applied, Err(UnknownCommand(1)));
        assert_eq!(machine.checkpoint(), before);
    }

    #[test]
    fn unreadable_batch_in_the_log_is_no_producer() {
        let mut machine = RecordsMachine::new();
        let payload = Bytes::from_static(b"nonsense");
        machine
            .apply(&entry(1, EntryKind::Batch, 0, 3, payload))
            .unwrap();
        assert_eq!(machine.state().with_producers(ProducerTable::len), 0);
    }

    #[test]
    fn broker_time_never_falls() {
        let mut machine = RecordsMachine::new();
        machine
            .apply(&entry(1, EntryKind::Batch, 0, 50, batch(7, 0)))
            .unwrap();
        machine
            .apply(&entry(2, EntryKind::Batch, 1, 20, batch(7, 1)))
            .unwrap();
        assert_eq!(machine.state().last_time_ms(), 50);
    }

    #[test]
    fn checkpoint_has_marks_only_once_they_are_enabled() {
        let mut machine = RecordsMachine::new();
        let plain = machine.checkpoint();
        let enable = entry(1, EntryKind::Command, 0, 0, Bytes::from_static(&[1, 3]));
        machine.apply(&enable).unwrap();
        let marked = machine.checkpoint();
        assert_eq!(plain[0], 1);
        assert_eq!(
            marked,
            [&[2], &plain[1..25], &[0; 4], &plain[25..]].concat()
        );
        for (checkpoint, has_marks) in [(plain, false), (marked, true)] {
            machine.restore(&checkpoint).unwrap();
            assert_eq!(machine.state().with_marks(|_| ()).is_some(), has_marks);
        }
    }

    #[test]
    fn s36_fence_and_its_checkpoint_golden_bytes() {
        assert_eq!(RecordsCommand::Fence(258).encode(), [1, 4, 2, 1, 0, 0][..]);
        let mut machine = RecordsMachine::new();
        let plain = machine.checkpoint();
        for (command, middle) in [
            (RecordsCommand::Fence(258), &[2, 1, 0, 0, 0][..]),
            (
                RecordsCommand::EnableMarks,
                &[2, 1, 0, 0, 1, 0, 0, 0, 0][..],
            ),
        ] {
            machine
                .apply(&entry(1, EntryKind::Command, 0, 0, command.encode()))
                .unwrap();
            let golden = [&[3], &plain[1..25], middle, &plain[25..]].concat();
            assert_eq!(machine.checkpoint(), golden);
            assert_eq!(
                State::decode(&golden).unwrap(),
                *machine.shared.state.lock()
            );
        }
    }

    #[test]
    fn s39_copy_and_its_checkpoint_golden_bytes() {
        let mut machine = RecordsMachine::new();
        let plain = machine.checkpoint();
        let ended = [&[1][..], &[0; 8], &9u64.to_le_bytes()].concat();
        for (command, kind, time_ms, copy) in [
            (RecordsCommand::BeginCopy, 5, 0u64, vec![0u8]),
            (RecordsCommand::EndCopy, 6, 9, ended.clone()),
            (RecordsCommand::BeginCopy, 5, 9, ended),
        ] {
            assert_eq!(command.encode(), [1u8, kind][..]);
            machine
                .apply(&entry(1, EntryKind::Command, 0, time_ms, command.encode()))
                .unwrap();
            let time = time_ms.to_le_bytes();
            let golden = [&[4][..], &[0; 16], &time, &copy, &[0; 5], &plain[25..]].concat();
            assert_eq!(machine.checkpoint(), golden);
            assert_eq!(
                State::decode(&golden).unwrap(),
                *machine.shared.state.lock()
            );
        }
    }

    #[test]
    fn checkpoint_of_a_newer_version_is_refused() {
        let mut machine = RecordsMachine::new();
        assert!(
            machine
                .restore(&[5; 40])
                .unwrap_err()
                .to_string()
                .contains("version 5")
        );
        assert!(machine.restore(&[]).is_ok());
    }

    proptest! {
        // S13: a replica that starts from a checkpoint ends in the same state, byte for byte.
        #[test]
        fn checkpoint_and_replay_give_the_same_state(
            steps in prop::collection::vec((0u8..10, 1u64..4, 0u64..100), 1..60),
            cut in any::<prop::sample::Index>(),
        ) {
            let mut entries = Vec::new();
            let mut sequences = [0u64; 4];
            let mut end = 0;
            for (index, (kind, producer, number)) in (0u64..).zip(steps) {
                entries.push(match kind {
                    0 => entry(index, EntryKind::Blank, end, 0, Bytes::new()),
                    1 => log_start(index, end, number),
                    _ => {
                        let slot = usize::try_from(producer).unwrap();
                        let bytes = batch(producer, sequences[slot]);
                        sequences[slot] += 1;
                        end += 1;
                        entry(index, EntryKind::Batch, end - 1, number, bytes)
                    }
                });
            }
            let cut = cut.index(entries.len());
            let (mut through, mut first, mut second) =
                (RecordsMachine::new(), RecordsMachine::new(), RecordsMachine::new());
            entries.iter().for_each(|one| drop(through.apply(one).unwrap()));
            entries[..cut].iter().for_each(|one| drop(first.apply(one).unwrap()));
            second.restore(&first.checkpoint()).unwrap();
            entries[cut..].iter().for_each(|one| drop(second.apply(one).unwrap()));
            prop_assert_eq!(through.checkpoint(), second.checkpoint());
        }

        #[test]
        fn any_checkpoint_bytes_are_read_without_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let mut machine = RecordsMachine::new();
            let _ = machine.restore(&bytes);
            let mut versioned = vec![CHECKPOINT_VERSION];
            versioned.extend_from_slice(&bytes);
            let _ = machine.restore(&versioned);
            let _ = RecordsCommand::decode(&bytes);
        }
    }
}
