//! What a replica remembers beside the state of openraft. Nothing here calls Raft or another broker.

mod agreement;
mod catch_up;
mod contact;
mod lazy_commits;
mod preferred;
mod progress;
mod reversions;
mod sync_watch;
mod tail;

pub(crate) use agreement::Agreement;
pub(crate) use contact::{Contact, SILENCE_MAX};
pub(crate) use lazy_commits::LazyCommits;
pub(crate) use preferred::PreferredLeader;
pub(crate) use progress::Progress;
pub(crate) use reversions::{RETIRED, Reversions, Stage};
pub(crate) use sync_watch::SyncWatch;
pub(crate) use tail::UncommittedTail;
