//! The task by which the cluster misses a relay that has stopped, and learns of its failures.

use std::collections::BTreeMap;
use std::sync::Once;
use std::time::Duration;

use qute_client::raw::tasks::{FailedTopic, Kind, Outcome, Report, Reporter};
use qute_client::{Client, raw};
use qute_proto::features;
use tracing::warn;

use super::active::Active;
use super::store::{Refused, State};
use crate::error::Error;

/// The group that stores the tasks of all relays.
pub(super) const GROUP: &str = "qute-relay";
/// The time between two reports.
pub(super) const INTERVAL: Duration = Duration::from_secs(5);

/// The task of one outbox. Only the relay that was active last reports it.
pub(super) struct Task {
    client: Client,
    level_warning: Once,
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
            client: client.clone(),
            level_warning: Once::new(),
            reporter: Reporter::new(client, GROUP),
            template: Report::new(Kind::Relay, &name, &runner, INTERVAL),
        }
    }

    fn report(&self, report: Report) {
        let is_known = raw::cluster_id(&self.client).is_some();
        if !is_known || raw::feature_level(&self.client) >= features::RELAYS {
            return self.reporter.report(report);
        }
        self.level_warning.call_once(|| {
            warn!("the cluster is below feature level 6, so `qute doctor` will not notice when this relay stops, and keys can lose their order while partitions are added");
        });
    }

    pub(super) fn name(&self) -> String {
        Kind::Relay.id(&self.template.name)
    }

    pub(super) fn succeeded(&self, active: &Active<'_>, overdue: &[String], refused: Vec<Refused>) {
        let mut causes = BTreeMap::<String, Vec<String>>::new();
        for (topic, cause) in active.failures() {
            let causes = causes.entry(topic.to_string()).or_default();
            causes.push(format!("rows wait: {cause}"));
        }
        for topic in overdue {
            let causes = causes.entry(topic.escape_debug().to_string());
            causes.or_insert_with(|| {
                vec!["rows wait: some were inserted over a minute ago".to_owned()]
            });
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
        self.report(Report {
            failures: failures.collect(),
            ..self.template.with(Outcome::Succeeded)
        });
    }

    pub(super) fn failed(&self, error: &Error) {
        let outcome = Outcome::Failed(error.to_string());
        self.report(self.template.with(outcome));
    }
}
