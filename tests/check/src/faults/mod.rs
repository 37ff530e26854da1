//! When and where faults strike.
//!
//! | file | holds |
//! | --- | --- |
//! | `choice.rs` | the faults of one incident (pure) |
//! | `schedule.rs` | their moments and durations, and the minority that stays broken |
//! | `damage.rs` | what cannot be healed: destroyed data, and time that has passed |

mod choice;
pub(crate) mod damage;
pub(crate) mod schedule;
