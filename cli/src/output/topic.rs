//! Shapes of `qute topic ...`.

use serde::Serialize;

use super::{Report, Tone, shown};

/// A topic, as `topic describe` shows it.
#[derive(Clone, Debug, Serialize)]
pub struct Topic {
    /// Name.
    pub name: String,
    /// The UUID of this incarnation.
    pub id: String,
    /// By partition number.
    pub partitions: Vec<Partition>,
}

/// One partition of a [`Topic`]. What is not known now is null.
#[derive(Clone, Debug, Serialize)]
pub struct Partition {
    /// Number, from 0.
    pub partition: u32,
    /// Broker id of the leader.
    pub leader: Option<String>,
    /// Term of that leadership.
    pub leader_epoch: Option<u64>,
    /// First readable offset.
    pub log_start_offset: Option<u64>,
    /// One past the last committed offset.
    pub high_watermark: Option<u64>,
    /// The first hash of the keys that it owns.
    pub first_key_hash: u32,
    /// The share of the keys that it owns, for people.
    #[serde(skip)]
    pub keys: f64,
    /// Where the replicas are.
    pub replicas: Vec<Replica>,
}

/// One replica of a [`Partition`].
#[derive(Clone, Debug, Serialize)]
pub struct Replica {
    /// Broker id.
    pub broker: String,
    /// Name of that broker; empty if unknown.
    pub name: String,
    /// Where clients reach it; empty if unknown.
    pub address: String,
    /// `alive`, `suspect`, `dead` or `draining`; null if unknown.
    pub state: Option<String>,
    /// `voter` or `learner`.
    pub role: String,
    /// It has all records; null if that is not known.
    pub in_step: Option<bool>,
}

impl Replica {
    /// What people call its broker: its name, else its address, else its id.
    fn label(&self) -> &str {
        let names = [self.name.as_str(), &self.address, &self.broker];
        names
            .into_iter()
            .find(|name| !name.is_empty())
            .unwrap_or("-")
    }

    fn is_dead(&self) -> bool {
        self.state.as_deref() == Some("dead")
    }
}

/// A topic, as `topic list` shows it.
#[derive(Clone, Debug, Serialize)]
pub struct TopicSummary {
    /// Name.
    pub name: String,
    /// The UUID of this incarnation.
    pub id: String,
    /// How many partitions it has.
    pub partitions: usize,
    /// How many replicas each has (the most, while they differ).
    pub replicas: usize,
}

impl Report for Vec<TopicSummary> {
    fn headings(&self) -> Vec<&'static str> {
        vec!["NAME", "PARTITIONS", "REPLICAS"]
    }

    fn rows(&self) -> Vec<Vec<String>> {
        let row = |topic: &TopicSummary| {
            vec![
                topic.name.clone(),
                topic.partitions.to_string(),
                topic.replicas.to_string(),
                topic.id.clone(),
            ]
        };
        self.iter().map(row).collect()
    }

    fn table_rows(&self) -> Vec<Vec<String>> {
        let mut rows = self.rows();
        rows.iter_mut().for_each(|row| row.truncate(3));
        rows
    }

    fn json_lines(&self) -> serde_json::Result<Vec<String>> {
        self.iter().map(serde_json::to_string).collect()
    }
}

impl Report for Topic {
    fn headings(&self) -> Vec<&'static str> {
        vec![
            "PARTITION",
            "LEADER",
            "EPOCH",
            "START",
            "END",
            "KEYS",
            "REPLICAS",
        ]
    }

    fn rows(&self) -> Vec<Vec<String>> {
        let row = |partition: &Partition| {
            let name_of = |broker: &str| {
                let mut replicas = partition.replicas.iter();
                let at = replicas.find(|at| at.broker == broker);
                at.map_or(broker, Replica::label).to_owned()
            };
            let replicas = partition.replicas.iter().map(|replica| {
                let learner = (replica.role == "learner").then_some("learner");
                let state = replica.state.as_deref().filter(|state| *state != "alive");
                let is_behind =
                    state.is_none() && learner.is_none() && replica.in_step == Some(false);
                let behind = is_behind.then_some("not in sync");
                let notes = learner.into_iter().chain(state).chain(behind);
                let notes: Vec<&str> = notes.collect();
                match notes.is_empty() {
                    true => replica.label().to_owned(),
                    false => format!("{} ({})", replica.label(), notes.join(", ")),
                }
            });
            vec![
                partition.partition.to_string(),
                shown(partition.leader.as_deref().map(name_of)),
                shown(partition.leader_epoch),
                shown(partition.log_start_offset),
                shown(partition.high_watermark),
                format!("{:.1}%", 100.0 * partition.keys),
                replicas.collect::<Vec<_>>().join(", "),
            ]
        };
        self.partitions.iter().map(row).collect()
    }

    fn tone(&self, row: usize, column: usize) -> Tone {
        match self.partitions.get(row) {
            Some(partition) if column == 1 && partition.leader.is_none() => Tone::Bad,
            Some(partition) if column == 6 && partition.replicas.iter().any(Replica::is_dead) => {
                Tone::Doubtful
            }
            _ => Tone::Plain,
        }
    }
}
