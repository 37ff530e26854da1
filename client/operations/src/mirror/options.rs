//! What a mirror copies, and how.

use std::time::Duration;

use qute_client::{Compression, Position};
use regex_lite::Regex;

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
    /// It precedes the names of the copies.
    pub prefix: String,
    /// The group that stores the offsets. By default, it is named after the prefix and the destination's id.
    pub group: Option<String>,
    /// Where the first run starts.
    pub start: Position,
    /// The mirror ends at the offsets that the partitions have at its start.
    pub end: bool,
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
            prefix: String::new(),
            group: None,
            start: Position::Start,
            end: false,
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
        self.patterns()?;
        let checked = qute_proto::topic::check_name(&format!("{}t", self.prefix));
        checked.map_err(|error| Error::invalid(format!("--prefix: {error}")))
    }

    pub(super) fn patterns(&self) -> Result<Vec<Regex>, Error> {
        let texts = self.topics.iter().filter(|_| self.regex);
        texts
            .map(|text| regex(text).map_err(Error::invalid))
            .collect()
    }
}
