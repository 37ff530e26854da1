//! Queues, conditional appends and transforms (S31 to S33).
//!
//! | module | shows |
//! | --- | --- |
//! | `suite` | the rules, against `testing::Cluster` and against a real broker |
//! | `appends` | racing writers through lost answers and new leaders |
//! | `processes` | workers that are killed or frozen |
//! | `retention` | what is kept for groups, with TLS, and from which feature level |
//! | `guards` | the feature level, rules and quotas |

mod appends;
mod guards;
mod policies;
mod processes;
mod retention;
mod suite;
