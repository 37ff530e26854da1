//! Consumer groups on real brokers.
//!
//! | module | shows |
//! | --- | --- |
//! | `process` | `qute consume -g` killed, frozen and stopped |
//! | `refusals` | offsets out of range, limits |
//! | `many` | many groups |

mod many;
mod process;
mod refusals;
