//! Shapes of `qute cluster brokers|info`.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use indicatif::HumanBytes;
use serde::Serialize;

use super::{Report, Tone, shown};
use crate::text::counted;

/// A broker, as `cluster brokers` lists it.
#[derive(Clone, Debug, Serialize)]
pub struct Broker {
    /// Broker id.
    pub id: String,
    /// Its name for people.
    pub name: String,
    /// `alive`, `suspect`, `dead` or `draining`.
    pub state: String,
    /// Where clients reach it.
    pub address: String,
    /// Its rack; empty if it has none.
    pub rack: String,
}

/// The cluster, as `cluster info` shows it.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(test, derive(Default))]
pub struct Cluster {
    /// Cluster id; null before it is formed.
    pub cluster_id: Option<String>,
    /// The answering broker belongs to a cluster.
    pub formed: bool,
    /// Broker id of the leader of `__cluster`.
    pub controller: Option<String>,
    /// Where clients reach that broker.
    pub controller_address: Option<String>,
    /// Brokers that founded the cluster, and have not been removed.
    pub founding_brokers: u32,
    /// Brokers registered now.
    pub brokers: usize,
    /// Of those, seen alive, whether draining or not.
    pub brokers_alive: usize,
    /// Topics.
    pub topics: u32,
    /// Partitions of all topics.
    pub partitions: u32,
    /// Which features of newer releases are in use.
    pub feature_level: u32,
    /// The highest level that all brokers know.
    pub feature_level_max: u32,
    /// Partitions that are not as they shall be, the worst first.
    pub unsettled: Vec<Unsettled>,
    /// What keeps the cluster from placing replicas as they shall be.
    pub waits: Vec<String>,
    /// What needs a human, of each broker that answered.
    pub faults: Vec<String>,
    /// All brokers are ready, so any one of them can be stopped.
    pub ready: bool,
    /// The brokers that are not.
    pub not_ready: Vec<NotReady>,
}

/// A broker that is not ready.
#[derive(Clone, Debug, Serialize)]
pub struct NotReady {
    /// Its name.
    pub broker: String,
    /// What its `/readyz` says, or why it gave no answer.
    pub reasons: Vec<String>,
}

/// A partition that lacks something.
#[derive(Clone, Debug, Serialize)]
pub struct Unsettled {
    /// `topic/number`.
    pub partition: String,
    /// Unix milliseconds.
    pub since_ms: u64,
    /// It has a leader.
    pub led: bool,
    /// Names of brokers whose replica lacks records or does not answer.
    pub behind: Vec<String>,
    /// New replicas that are being filled.
    pub copies: Vec<Copying>,
}

/// How far a new replica is.
#[derive(Clone, Debug, Serialize)]
pub struct Copying {
    /// Name of the broker that gets it.
    pub broker: String,
    /// What it has.
    pub copied_bytes: u64,
    /// What the partition has.
    pub total_bytes: u64,
}

impl Unsettled {
    /// What it lacks, and since when.
    #[must_use]
    pub fn describe(&self) -> String {
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let now_ms = now.map_or(0, |now| u64::try_from(now.as_millis()).unwrap_or(u64::MAX));
        let mut parts = Vec::new();
        if !self.led {
            parts.push("has no leader".to_owned());
        }
        if !self.behind.is_empty() {
            parts.push(format!("not in sync: {}", self.behind.join(", ")));
        }
        for copy in &self.copies {
            parts.push(format!(
                "{} gets a replica ({} of {})",
                copy.broker,
                HumanBytes(copy.copied_bytes),
                HumanBytes(copy.total_bytes)
            ));
        }
        let seconds = now_ms.saturating_sub(self.since_ms) / 1000;
        let lasts = Duration::from_secs(seconds);
        format!(
            "{}, for {}",
            parts.join("; "),
            humantime::format_duration(lasts)
        )
    }
}

impl Report for Vec<Broker> {
    fn headings(&self) -> Vec<&'static str> {
        vec!["ID", "NAME", "STATE", "ADDRESS", "RACK"]
    }

    fn rows(&self) -> Vec<Vec<String>> {
        let row = |broker: &Broker| {
            vec![
                broker.id.clone(),
                broker.name.clone(),
                broker.state.clone(),
                broker.address.clone(),
                broker.rack.clone(),
            ]
        };
        self.iter().map(row).collect()
    }

    fn tone(&self, row: usize, column: usize) -> Tone {
        match self.get(row).map(|broker| broker.state.as_str()) {
            Some("alive") if column == 2 => Tone::Good,
            Some("dead") if column == 2 => Tone::Bad,
            Some(_) if column == 2 => Tone::Doubtful,
            _ => Tone::Plain,
        }
    }

    fn json_lines(&self) -> serde_json::Result<Vec<String>> {
        self.iter().map(serde_json::to_string).collect()
    }
}

/// The row that sums up the replicas.
const REPLICAS_ROW: usize = 7;
/// Partitions that are shown one by one. JSON has all of them.
const UNSETTLED_MAX: usize = 10;

impl Cluster {
    /// The founding brokers matter only until all of them have registered.
    fn broker_counts(&self) -> String {
        let counts = format!("{} alive of {}", self.brokers_alive, self.brokers);
        match (self.founding_brokers as usize).saturating_sub(self.brokers) {
            0 => counts,
            awaited => format!("{counts}, {awaited} more expected"),
        }
    }

    fn replicas(&self) -> String {
        let count = |is_meant: fn(&Unsettled) -> bool| {
            let found = self.unsettled.iter().filter(|it| is_meant(it));
            found.count()
        };
        let counts = [
            (count(|it| !it.led), "without a leader"),
            (count(|it| !it.behind.is_empty()), "under-replicated"),
            (count(|it| !it.copies.is_empty()), "moving"),
        ];
        let counts = counts.iter().filter(|(count, _)| *count > 0);
        let counts: Vec<String> = counts
            .map(|(count, what)| format!("{} {what}", counted(*count, "partition")))
            .collect();
        match counts.is_empty() {
            // Only the controller knows, and its knowledge is some seconds old.
            true if !self.ready => "unknown".to_owned(),
            true => "all in sync".to_owned(),
            false if self.ready && count(|it| !it.behind.is_empty()) > 0 => {
                format!(
                    "{} some seconds ago; all brokers are ready now",
                    counts.join(", ")
                )
            }
            false => counts.join(", "),
        }
    }
}

impl Report for Cluster {
    fn headings(&self) -> Vec<&'static str> {
        vec![]
    }

    fn rows(&self) -> Vec<Vec<String>> {
        let controller = match (&self.controller, &self.controller_address) {
            (Some(id), Some(address)) => format!("{address} (broker {id})"),
            (Some(id), None) => format!("broker {id}"),
            (None, _) => "none".to_owned(),
        };
        let features = match self.feature_level_max {
            max if max > self.feature_level => format!(
                "{}; `qute cluster finalize` raises it to {max}",
                self.feature_level
            ),
            _ => self.feature_level.to_string(),
        };
        let shown_partitions = self.unsettled.iter().take(UNSETTLED_MAX);
        let unsettled = shown_partitions.map(|it| (it.partition.as_str(), it.describe()));
        let more = self.unsettled.len().saturating_sub(UNSETTLED_MAX);
        let more = (more > 0).then(|| ("and", format!("{more} more, which --output json lists")));
        let not_ready = self.not_ready.iter().flat_map(|it| {
            let reasons = it.reasons.iter();
            reasons.map(|reason| ("not ready", format!("{}: {reason}", it.broker)))
        });
        [
            ("cluster", shown(self.cluster_id.as_ref())),
            ("formed", if self.formed { "yes" } else { "no" }.to_owned()),
            ("controller", controller),
            ("brokers", self.broker_counts()),
            ("topics", self.topics.to_string()),
            ("partitions", self.partitions.to_string()),
            ("feature level", features),
            ("replicas", self.replicas()),
        ]
        .into_iter()
        .chain(unsettled)
        .chain(more)
        .chain(not_ready)
        .chain(self.waits.iter().map(|wait| ("waiting", wait.clone())))
        .chain(self.faults.iter().map(|fault| ("fault", fault.clone())))
        .map(|(name, value)| vec![name.to_owned(), value])
        .collect()
    }

    fn tone(&self, row: usize, column: usize) -> Tone {
        let bad = match row {
            1 => !self.formed,
            2 => self.controller.is_none(),
            row => row > REPLICAS_ROW,
        };
        match column {
            0 => Tone::Faint,
            _ if bad => Tone::Bad,
            _ => Tone::Plain,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::render;
    use super::*;
    use crate::args::Output;

    #[test]
    fn cluster_info_says_how_many_partitions_it_leaves_out() {
        let last_row = |partitions: usize| {
            let unsettled = Unsettled {
                partition: "t/0".to_owned(),
                since_ms: 0,
                led: false,
                behind: vec![],
                copies: vec![],
            };
            let cluster = Cluster {
                unsettled: vec![unsettled; partitions],
                ..Cluster::default()
            };
            cluster.rows().pop().unwrap().join(" ")
        };
        assert!(last_row(UNSETTLED_MAX).starts_with("t/0"));
        assert!(last_row(UNSETTLED_MAX + 1).starts_with("and 1 more"));
    }

    #[test]
    fn cluster_info_counts_founding_brokers_only_while_some_are_awaited() {
        let counts = |brokers, founding_brokers| {
            let cluster = Cluster {
                brokers,
                brokers_alive: brokers,
                founding_brokers,
                ..Cluster::default()
            };
            cluster.broker_counts()
        };
        assert_eq!(counts(3, 2), "3 alive of 3");
        assert_eq!(counts(2, 3), "2 alive of 2, 1 more expected");
    }

    #[test]
    fn cluster_brokers_json_has_the_designed_shape() {
        let brokers = vec![Broker {
            id: "7".to_owned(),
            name: "a".to_owned(),
            state: "alive".to_owned(),
            address: "h:1".to_owned(),
            rack: String::new(),
        }];
        let expected = serde_json::json!(
            {"id": "7", "name": "a", "state": "alive", "address": "h:1", "rack": ""}
        );
        let json: serde_json::Value =
            serde_json::from_str(&render(&brokers, Output::Json).unwrap()).unwrap();
        assert_eq!(json, serde_json::json!([expected]));
        let line: serde_json::Value =
            serde_json::from_str(render(&brokers, Output::Jsonl).unwrap().trim_end()).unwrap();
        assert_eq!(line, expected);
    }
}
