//! The task by which the cluster misses a relay that has stopped, and learns of its failures.

use std::collections::BTreeMap;
use std::time::Duration;

use qute_client::Client;
use qute_client::raw::tasks::{FailedTopic, Kind, Outcome, Report, Reporter};

use super::active::Active;
use super::store::{Refused, State};
use crate::error::Error;

/// The group that stores the tasks of all relays.
pub(super) const GROUP: &str = "qute-relay";
/// The time between two reports.
pub(super) const INTERVAL: Duration = Duration::from_secs(5);

/// The task of one outbox. Only the relay that was active last reports it.
pub(super) struct Task {
    reporter: Reporter,
    template: Report,
}

impl Task {
    pub(super) fn new(client: &Client, state: &State) -> Self {
        // Databases of different servers often have the same name.
        let name = format!(
            "{}-{:04x}",
            state.database.escape_debug(),
            state.id & 0xffff
        );
        let runner = format!("the relay of database {}", state.database.escape_debug());
        Self {
            reporter: Reporter::new(client, GROUP),
            template: Report::new(Kind::Relay, &name, &runner, INTERVAL),
        }
    }

    pub(super) fn name(&self) -> String {
        Kind::Relay.id(&self.template.name)
    }

    pub(super) fn succeeded(&self, active: &Active<'_>, refused: Vec<Refused>) {
        let mut causes = BTreeMap::<String, Vec<String>>::new();
        for (topic, cause) in active.failures() {
            let causes = causes.entry(topic.to_string()).or_default();
            causes.push(format!("rows wait: {cause}"));
        }
        for Refused { topic, rows, cause } in refused {
            let causes = causes.entry(topic.escape_debug().to_string()).or_default();
            let rows = match rows {
                1 => "1 row is".to_owned(),
                _ => format!("{rows} rows are"),
            };
            causes.push(format!("{rows} set aside in qute_outbox_refused: {cause}"));
        }
        let failures = causes.into_iter().map(|(topic, causes)| FailedTopic {
            topic,
            error: causes.join("; "),
            complete_age: None,
        });
        self.reporter.report(Report {
            failures: failures.collect(),
            ..self.template.with(Outcome::Succeeded)
        });
    }

    pub(super) fn failed(&self, error: &Error) {
        let outcome = Outcome::Failed(error.to_string());
        self.reporter.report(self.template.with(outcome));
    }
}
