//! Compiles the quickstart of release f1082da against the present client and broker.

#![allow(dead_code, deprecated, clippy::all)]

#[rustfmt::skip]
#[path = "../../../tests/data/releases/f1082da/examples/quickstart.rs"]
mod frozen;
