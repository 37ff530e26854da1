//! The workers beside the flusher. No caller waits for them.
//!
//! | module | holds |
//! | --- | --- |
//! | `background` | preallocating blocks, sealing and removing segments |
//! | `scrub` | reading closed segments, to find damage early |
//! | `watchdog` | noticing a slow or hanging disk |

pub(crate) mod background;
pub(crate) mod scrub;
pub(crate) mod watchdog;
