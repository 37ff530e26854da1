//! Whole clusters in a deterministic simulation.
