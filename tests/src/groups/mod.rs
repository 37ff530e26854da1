//! A consumer group under test, for real and for simulated brokers. Its members note what happens to them for
//! the [`crate::oracle`].
//!
//! All tasks of a member have to run on one thread: in the simulation, or on a runtime with one worker.

mod crew;
mod member;
mod worker;
mod writer;

pub use crew::{Claims, Crew, claims_of};
pub use member::{Joining, Member, Plan, Seen};
pub use writer::Writer;
