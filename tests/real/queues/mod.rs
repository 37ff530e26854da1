//! Queues, conditional appends and transforms (S31 to S33).
//!
//! | module | shows |
//! | --- | --- |
//! | `suite` | the rules, against `testing::Cluster` and against a real broker |
//! | `appends` | racing writers through lost answers and new leaders |
//! | `processes` | workers that are killed or frozen |
//! | `guards` | the feature level, rules and quotas |

mod appends;
mod guards;
mod processes;
mod suite;
