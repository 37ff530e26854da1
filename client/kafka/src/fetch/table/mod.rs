//! Serves the beginning of a compacted partition from its snapshot, as batches with gaps.
//!
//! ```text
//!  offsets     0 ................ log start ......... cut ......... high watermark
//!  snapshot    [ the last record of each key that lives ]
//!  log                            [ every record                                 ]
//! ```
//!
//! A snapshot has no tombstones. So a consumer that retention overtakes would keep keys that were deleted meanwhile (S37), and
//! Kafka's protocol cannot make it forget them. Hence the keys that a connection has got are kept, from its fetch of offset 0
//! until it reaches the high watermark. Those that a later snapshot lacks get tombstones in its gaps. There are enough gaps,
//! because each of these keys had a tombstone of its own there.
//!
//! | the consumer | gets the snapshot |
//! | --- | --- |
//! | began at 0 with this snapshot | up to the cut, or to the records within `history_ms` |
//! | began with an earlier one, whose cut the log still has | up to the log start, so that it gets the log's tombstones |
//! | began at 0, and was overtaken | up to the cut, with tombstones |
//! | began elsewhere, or has reached the end before | up to the log start; a warning is logged |
//!
//! Only a record moves every client past a gap. So a snapshot that ends in one is followed by the log's record at its edge.

mod index;
mod load;
mod merge;
mod replay;

pub(super) use load::Load;
pub(super) use replay::Replay;
