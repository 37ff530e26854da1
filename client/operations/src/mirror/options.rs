//! What a mirror copies, and how.

use std::time::Duration;

use qute_client::{Compression, Position, TopicDescription};
use qute_proto::topic::{SNAPSHOT_SUFFIX, is_compacted};
use regex_lite::Regex;

use super::state::is_state;
use crate::error::Error;
use crate::text::regex;

/// The settings of one mirror.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Options {
    /// The topics of the source.
    pub topics: Vec<String>,
    /// The topics are unanchored regular expressions, which also match new topics.
    pub regex: bool,
    /// Topics that match one of these regular expressions are left out.
    pub exclude: Vec<String>,
    /// It precedes the names of the copies.
    pub prefix: String,
    /// The group that stores the offsets. By default, it is named after the prefix and the destination's id.
    pub group: Option<String>,
    /// The stable name that it shares with its standbys, if it has the group to itself. By default, it follows from the topics.
    pub instance: Option<String>,
    /// Where the first run starts.
    pub start: Position,
    /// The mirror ends at the offsets that the partitions have at its start.
    pub end: bool,
    /// For an agent: the mirror also goes on while no topic can be copied, or a named one does not exist.
    pub keep_running: bool,
    /// The program, as its task shows it.
    pub runner: String,
    /// With `end`: how long a record may take, and how long nothing may happen.
    pub timeout: Duration,
    /// The mirror goes on if a copy lacks committed records, or the beginning of a compacted topic.
    pub allow_gaps: bool,
    /// Topics that a mirror has filled from the destination are copied, too.
    pub copy_back: bool,
    /// The compression of the copies' batches.
    pub compression: Compression,
}

impl Options {
    /// Copies these topics whole and under their own names, until the mirror is stopped.
    #[must_use]
    pub fn new(topics: Vec<String>) -> Self {
        Self {
            topics,
            regex: false,
            exclude: Vec::new(),
            prefix: String::new(),
            group: None,
            instance: None,
            start: Position::Start,
            end: false,
            keep_running: false,
            runner: "qute mirror".to_owned(),
            timeout: Duration::from_secs(120),
            allow_gaps: false,
            copy_back: false,
            compression: Compression::Lz4,
        }
    }

    /// Checks what needs no cluster.
    ///
    /// # Errors
    /// A pattern or the prefix is invalid.
    pub fn check(&self) -> Result<(), Error> {
        self.selection()?;
        let checked = qute_proto::topic::check_name(&format!("{}t", self.prefix));
        checked.map_err(|error| Error::invalid(format!("--prefix: {error}")))
    }

    /// Which topics these options select. It needs no cluster.
    ///
    /// # Errors
    /// A pattern is invalid.
    pub fn selection(&self) -> Result<Selection, Error> {
        let compile = |texts: &[String]| -> Result<Vec<Regex>, Error> {
            texts
                .iter()
                .map(|text| regex(text).map_err(Error::invalid))
                .collect()
        };
        let (names, patterns) = match self.regex {
            true => (Vec::new(), compile(&self.topics)?),
            false => (self.topics.clone(), Vec::new()),
        };
        Ok(Selection {
            names,
            patterns,
            excluded: compile(&self.exclude)?,
        })
    }
}

/// The topics that a mirror is asked to copy.
#[derive(Clone, Debug)]
pub struct Selection {
    names: Vec<String>,
    patterns: Vec<Regex>,
    excluded: Vec<Regex>,
}

impl Selection {
    /// Selects among all topics of the source, and leaves out table snapshots and the state of mirrors.
    #[must_use]
    pub fn topics<'a>(&self, all: &'a [TopicDescription]) -> Vec<&'a TopicDescription> {
        all.iter()
            .filter(|it| self.matches(&it.name) && !is_state(it) && !is_snapshot(&it.name, all))
            .collect()
    }

    pub(super) fn matches(&self, name: &str) -> bool {
        let is_in = |patterns: &[Regex]| patterns.iter().any(|it| it.is_match(name));
        (self.names.iter().any(|it| it == name) || is_in(&self.patterns)) && !is_in(&self.excluded)
    }
}

/// Whether it is the snapshot topic of one of these topics.
pub(super) fn is_snapshot(name: &str, all: &[TopicDescription]) -> bool {
    name.strip_suffix(SNAPSHOT_SUFFIX).is_some_and(|table| {
        all.iter()
            .any(|it| it.name == table && is_compacted(&it.config))
    })
}
