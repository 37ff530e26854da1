//! What the client promises (`ARCHITECTURE.md`, "The journey of one record"), on bad days: real
//! brokers, each behind a fault proxy of `qute-testkit`.
//!
//! | module | shows |
//! | --- | --- |
//! | `rig` | (brokers behind proxies, and what the tests check) |
//! | `leaders` | leaders that die mid-burst, lose their answers, or are missing |
//! | `topics` | a topic made again |
//! | `outages` | brokers frozen, silent or moved |
//! | `cancel` | reads and administrative calls dropped after each number of polls |
//! | `memory` | a slow reader of what compresses well |

mod cancel;
mod leaders;
mod memory;
mod outages;
mod rig;
mod topics;
