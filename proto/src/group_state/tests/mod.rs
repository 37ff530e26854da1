//! The rules, one by one, and all of them together over random commands.

mod checkpoint;
mod claims;
mod entries;
mod fixture;
mod history;
mod measures;
mod membership;
mod offsets;
mod properties;
mod queue;
mod tasks;
