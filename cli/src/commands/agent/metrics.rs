//! An agent's `/metrics`.
//!
//! An alert ends when its series disappears. So an agent leaves out the series of a task only while it sees that another agent
//! owns the task. If nobody does, as when the cluster has no majority, its series say that no round is complete.

use qute_metrics::Scrape;
use qute_operations::agent::{Options, Status};
use qute_operations::archive;

use crate::commands::archive::metrics as archive_metrics;
use crate::commands::exporter::round;

/// Those of the agent's tasks that have series.
#[derive(Clone)]
pub(super) struct Tasks {
    exports_lag: bool,
    archives: Vec<(String, archive::Options)>,
}

impl Tasks {
    pub(super) fn of(options: &Options) -> Self {
        let archives = options.archives.iter();
        Self {
            exports_lag: options.lag.is_some(),
            archives: archives
                .map(|it| (it.name.clone(), it.options.clone()))
                .collect(),
        }
    }

    pub(super) fn page(&self, status: &Status) -> String {
        let lag = match &status.lag {
            Some(series) => series.clone(),
            None if self.exports_lag && !status.is_lag_standby => round::before_the_first(),
            None => String::new(),
        };
        let mut scrape = Scrape::default();
        for (name, options) in &self.archives {
            scrape.set_source("archive", name);
            if let Some(archiving) = status.archives.get(name) {
                archive_metrics::add(&mut scrape, options, archiving);
            } else if !status.standby_archives.contains(name) {
                archive_metrics::add_rounds(&mut scrape, options, &archive::Status::default());
            }
        }
        format!("{lag}{scrape}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn task_without_an_owner_is_incomplete_and_a_standby_has_no_series() {
        let tasks = Tasks {
            exports_lag: true,
            archives: vec![("a".to_owned(), archive::Options::default())],
        };
        let mut status = Status::default();
        let page = tasks.page(&status);
        assert_eq!(
            Vec::from_iter(page.lines().filter(|it| !it.starts_with('#'))),
            [
                "qute_exporter_complete 0",
                r#"qute_archive_backup_timestamp_seconds{archive="a"} 0"#,
                r#"qute_archive_complete_timestamp_seconds{archive="a"} 0"#,
                r#"qute_archive_interval_seconds{archive="a"} 300"#,
            ]
        );
        status.standby_archives.insert("a".to_owned());
        status.is_lag_standby = true;
        assert_eq!(tasks.page(&status), "");
    }
}
