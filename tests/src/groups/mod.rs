//! A consumer group under test, for real and for simulated brokers. Its members record a history, which
//! [`qute_check::checkers::check_group`] judges.
//!
//! All members have to run on one thread, so that the history has their deliveries in order: in the simulation, or on a
//! runtime with one worker.

mod crew;
mod member;
mod worker;
mod writer;

pub use crew::{Claims, Crew, Story, claims_of};
pub use member::{Joining, Member, Plan, Seen};
pub use writer::Writer;
