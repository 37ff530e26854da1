//! `qute doctor`: looks at a cluster from here and says what is wrong and what to do about it.
//!
//! | file | holds |
//! | --- | --- |
//! | `gather` | asking: each address of the bootstrap list, each broker where it says it is, the topics |
//! | `checks` | what follows from the answers: pure |
//! | `reach` | of these, who can be reached |
//! | `cluster` | of these, whether the cluster is formed and has a controller |
//! | `disks` | of these, disks that are short of space, and their largest topics |
//! | `load` | of these, volumes at their limit, and the memory of producers |
//! | `partitions` | of these, partitions that lack a leader or replicas |
//! | `groups` | of these, consumer groups that are far behind |
//! | `queues` | of these, queues, their retention and dead letters |
//! | `tasks` | of these, archives, mirrors and compactions that are late or fail |
//! | `archives` | of these, archives and agents that have never started |
//! | `services` | of these, the rights, certificates and tokens of agents, mirrors and gateways |
//! | `holds` | of these, the groups that retention waits for |
//! | `tables` | of these, compacted topics |
//! | `restores` | of these, unfinished restores |
//! | `transactions` | of these, open transactions, aborted ranges, and readers that cannot pass them |
//! | `settling` | a second look at trouble that may pass by itself |
//! | `report` | the result of a check, and how it is printed |
//!
//! It only reads. Exit 0 if nothing fails; warnings and notes are allowed and said.

mod access;
mod archives;
mod checks;
mod cluster;
mod disks;
mod gather;
mod groups;
mod holds;
mod load;
mod partitions;
mod queues;
mod reach;
mod report;
mod restores;
mod services;
mod settling;
mod tables;
mod tasks;
mod transactions;

use std::time::Duration;

use qute_client::{BrokerStatus, Client};
use qute_operations::tasks::Survey;

use crate::args::Global;
use crate::connection::{config_for, failure};
use crate::exit::{CommandError, Exit};
use crate::mixed_clusters::{self, MixedClusters};
use crate::output::say;
use crate::progress::waiting;
use crate::target::Target;
pub(super) use gather::ROUND_TIMEOUT;
use report::Diagnosis;

/// Runs the command.
///
/// # Errors
/// There is no saying whom to ask, or standard output can't be written. What is wrong with the
/// cluster is no error but the result.
pub async fn run(global: &Global) -> Result<Exit, CommandError> {
    let target = Target::resolve(global)?;
    let client = Client::lazy(config_for(&target, global)?).map_err(|error| failure(&error))?;
    let limit = global.timeout.unwrap_or(ROUND_TIMEOUT);
    let look = || async { Box::pin(diagnose(&client, &target, limit)).await.0 };
    let diagnosis = waiting("looking at the cluster", settling::settled(look)).await;
    diagnosis.print(global.output)?;
    say(format_args!(
        "{}{}",
        diagnosis.summary(),
        target.source.place()
    ));
    Ok(match diagnosis.failures {
        0 => Exit::Done,
        _ => Exit::Error,
    })
}

/// Also returns what each broker has said about itself, and the tasks.
pub(super) async fn diagnose(
    client: &Client,
    target: &Target,
    limit: Duration,
) -> (Diagnosis, Vec<BrokerStatus>, Survey) {
    let asked = gather::gather(client, target.bootstrap.addresses(), limit);
    let (mixed, findings) = futures::future::join(MixedClusters::find(client, target), asked).await;
    let checks = match mixed {
        // Of two clusters, nobody knows which is meant.
        Some(mixed) => {
            let advice = mixed_clusters::advice(target);
            vec![report::fail(
                "bootstrap",
                &mixed.minority,
                mixed.message(),
                advice,
            )]
        }
        None => checks::all(&findings, target),
    };
    (
        Diagnosis::of(checks),
        findings.brokers().into_iter().cloned().collect(),
        findings.work.tasks,
    )
}
