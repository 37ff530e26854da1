//! Compiles the examples of earlier releases against the present client. If this fails, fix the client, not the copies.
//!
//! As unused modules of one target they are type-checked, but take no time for code generation.

#![allow(dead_code, deprecated, clippy::all)]

extern crate self as qute_examples;

use frozen::playground::{Playground, unused};

#[rustfmt::skip]
#[path = "../../tests/data/releases/f1082da/examples"]
mod frozen {
    pub mod batch_insert;
    pub mod batch_loader;
    pub mod concurrent_loop;
    pub mod consumer;
    pub mod control;
    pub mod count_carriers;
    pub mod dead_letters;
    pub mod group_workers;
    pub mod interceptors;
    pub mod metrics;
    pub mod offsets_in_database;
    pub mod outbox;
    pub mod playground;
    pub mod producer;
    pub mod select;
    pub mod spans;
    pub mod stats;
    pub mod table;
    pub mod two_workers;
    pub mod until_end;
    pub mod web_handler;
    pub mod worker;
}

/// Its other examples, and its quickstart, have the same code as those of f1082da.
#[rustfmt::skip]
#[path = "../../tests/data/releases/38f9075/examples"]
mod added_in_38f9075 {
    pub mod append_at;
    pub mod otlp;
    pub mod queue;
    pub mod transform;
}

#[rustfmt::skip]
#[path = "../../tests/data/releases/eb82717/examples"]
mod added_in_eb82717 {
    pub mod archive;
    pub mod grow;
    pub mod outbox;
    pub mod queue;
    pub mod table;
}

#[rustfmt::skip]
#[path = "../../tests/data/releases/034e153/examples"]
mod added_in_034e153 {
    pub mod count_carriers;
    pub mod stats;
}
