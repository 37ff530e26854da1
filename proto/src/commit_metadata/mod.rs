//! The text that is stored with a committed offset: fields of the form `name=value` between `;`. Pure.
//!
//! `docs/FORMATS.md` has the format. Any program can commit any text, so reading never fails: what cannot be read is absent.

mod kafka;
mod marks;
mod plan;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::fmt::Write as _;
use std::ops::Range;

pub use marks::OutputMarks;
pub use plan::{Layout, Plan, Spread};

use crate::v1::{CommittedOffset, Fingerprint};

/// Separates a fingerprint from a text that is returned without it.
const ATTACHED: &str = ";\0;";

impl CommittedOffset {
    /// S38: the history of the commit, whether it is in the metadata or beside them.
    #[must_use]
    pub fn fingerprint(&self) -> Option<Fingerprint> {
        self.seen
            .or_else(|| CommitMetadata::new(&self.metadata).seen())
    }
}

/// The fields that Qute writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Field {
    /// The finished ranges above the offset.
    Done,
    /// The number of partitions that the topic had when the group began to read it.
    Partitions,
    /// [`Plan::writer`].
    Writer,
    /// [`Plan::limit`].
    Limit,
    /// [`Plan::topics`].
    Out,
    /// The JSON of a redrive.
    Redrive,
    /// The text of a Kafka client.
    Kafka,
    /// The newest record that the writer of the commit had seen.
    Seen,
    /// [`OutputMarks`].
    Marks,
    /// What a mirror knows about its copy.
    Receipt,
    /// Where the snapshot of a table is, and how large.
    Snapshot,
    /// The id of the archive that has the records below the offset.
    Archive,
}

impl Field {
    const ALL: [Self; 12] = [
        Self::Done,
        Self::Partitions,
        Self::Writer,
        Self::Limit,
        Self::Out,
        Self::Redrive,
        Self::Kafka,
        Self::Seen,
        Self::Marks,
        Self::Receipt,
        Self::Snapshot,
        Self::Archive,
    ];

    /// What precedes the value.
    #[must_use]
    pub const fn prefix(self) -> &'static str {
        match self {
            Self::Done => "done=",
            Self::Partitions => "partitions=",
            Self::Writer => "writer=",
            Self::Limit => "limit=",
            Self::Out => "out=",
            Self::Redrive => "redrive=",
            Self::Kafka => "kafka=",
            Self::Seen => "seen=",
            Self::Receipt => "receipt=",
            Self::Snapshot => "snapshot=",
            Self::Archive => "archive=",
            Self::Marks => "marks=",
        }
    }

    /// Whether it is a part of a [`Plan`].
    #[must_use]
    pub fn is_of_plan(self) -> bool {
        matches!(self, Self::Writer | Self::Limit | Self::Out)
    }

    fn of(text: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|field| text.starts_with(field.prefix()))
    }
}

/// The metadata of one commit. Readers begin with [`Self::new`], and writers with [`Self::default`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CommitMetadata<'a>(Cow<'a, str>);

impl<'a> CommitMetadata<'a> {
    /// The longest text that a group stores.
    pub const BYTES_MAX: usize = 4096;
    const RECEIPT_BYTES_MAX: usize = 256;
    /// The longest [`Field::Seen`], with its separator.
    pub const SEEN_BYTES_MAX: usize = 56;

    /// Takes any text, without copying it.
    #[must_use]
    pub fn new(text: &'a str) -> Self {
        Self(Cow::Borrowed(text))
    }

    /// The text to store.
    #[must_use]
    pub fn into_string(self) -> String {
        self.0.into_owned()
    }

    /// The value of the first field of this name, as it is stored.
    #[must_use]
    pub fn get(&self, field: Field) -> Option<&str> {
        self.values(field).next()
    }

    /// The finished ranges above the committed `offset`, up to the first one that cannot be read.
    #[must_use]
    pub fn finished(&self, offset: u64) -> Vec<Range<u64>> {
        let mut end = offset;
        let range = |pair: &str| {
            let (open, done) = pair.split_once('+')?;
            let start = end.checked_add(open.parse().ok()?)?;
            end = start.checked_add(done.parse().ok()?)?;
            Some(start..end)
        };
        let pairs = self.get(Field::Done).unwrap_or_default();
        pairs.split(',').map_while(range).collect()
    }

    /// Appends ranges that are in order and above `offset`, as many as fit into a field of `bytes_max`. Returns whether all fit.
    pub fn push_finished(
        &mut self,
        offset: u64,
        ranges: impl Iterator<Item = Range<u64>>,
        bytes_max: usize,
    ) -> bool {
        let mut field = String::new();
        let mut end = offset;
        for range in ranges {
            let length = field.len();
            let lead = if length == 0 {
                Field::Done.prefix()
            } else {
                ","
            };
            // Writing to a text does not fail.
            let _ = write!(
                field,
                "{lead}{}+{}",
                range.start - end,
                range.end - range.start
            );
            if field.len() > bytes_max {
                field.truncate(length);
                self.push_fields(&field);
                return false;
            }
            end = range.end;
        }
        self.push_fields(&field);
        true
    }

    /// The first [`Field::Partitions`] that is a number.
    #[must_use]
    pub fn initial_partitions(&self) -> Option<u32> {
        self.values(Field::Partitions)
            .find_map(|count| count.parse().ok())
    }

    /// Appends [`Field::Partitions`].
    pub fn push_initial_partitions(&mut self, count: u32) {
        self.push_fields(&format!("{}{count}", Field::Partitions.prefix()));
    }

    /// S38: the history to which the offset and the finished ranges belong.
    #[must_use]
    pub fn seen(&self) -> Option<Fingerprint> {
        Fingerprint::parse(self.get(Field::Seen)?)
    }

    /// Appends [`Field::Seen`], which takes at most [`Self::SEEN_BYTES_MAX`].
    pub fn push_seen(&mut self, seen: &Fingerprint) {
        self.push_fields(&format!("{}{seen}", Field::Seen.prefix()));
    }

    /// Joins a fingerprint and the text of a program, as a group stores them. All fields keep their meaning.
    #[must_use]
    pub fn attach(seen: Option<Fingerprint>, text: &'a str) -> Cow<'a, str> {
        match seen {
            Some(seen) => Cow::Owned(format!("{}{seen}{ATTACHED}{text}", Field::Seen.prefix())),
            None => Cow::Borrowed(text),
        }
    }

    /// The parts that [`Self::attach`] has joined. A text that is only a fingerprint leaves none, as earlier releases expect.
    #[must_use]
    pub fn detach(stored: &'a str) -> (Option<Fingerprint>, &'a str) {
        if let Some(rest) = stored.strip_prefix(Field::Seen.prefix()) {
            let (seen, text) = rest.split_once(ATTACHED).unwrap_or((rest, ""));
            if let Some(seen) = Fingerprint::parse(seen) {
                return (Some(seen), text);
            }
        }
        (None, stored)
    }

    /// [`Field::Receipt`], unless it is longer than any that a mirror writes.
    #[must_use]
    pub fn receipt(&self) -> Option<&str> {
        self.get(Field::Receipt)
            .filter(|it| it.len() <= Self::RECEIPT_BYTES_MAX)
    }

    /// Appends [`Field::Receipt`].
    pub fn push_receipt(&mut self, receipt: &str) {
        self.push_fields(&[Field::Receipt.prefix(), receipt].concat());
    }

    /// Appends [`Field::Redrive`]. [`Self::get`] returns JSON of the same meaning.
    pub fn push_redrive(&mut self, json: &str) {
        self.push_fields(&[Field::Redrive.prefix(), &json.replace(';', r"\u003b")].concat());
    }

    /// Appends any number of encoded fields, such as those of [`Self::plan_fields`].
    pub fn push_fields(&mut self, fields: &str) {
        let text = self.0.to_mut();
        if !text.is_empty() && !fields.is_empty() {
            text.push(';');
        }
        text.push_str(fields);
    }

    /// The fields that `keep` accepts, unchanged and in order, and then `plan`. An unknown field is `None` to `keep`.
    #[must_use]
    pub fn rewrite(&self, keep: impl Fn(Option<Field>) -> bool, plan: Option<&Plan>) -> String {
        let plan = plan.map(Plan::to_string);
        let kept = self.fields().filter(|text| keep(Field::of(text)));
        Vec::from_iter(kept.chain(plan.as_deref())).join(";")
    }

    fn fields(&self) -> impl Iterator<Item = &str> {
        self.0.split(';')
    }

    fn values(&self, field: Field) -> impl Iterator<Item = &str> {
        self.fields()
            .filter_map(move |text| text.strip_prefix(field.prefix()))
    }
}
