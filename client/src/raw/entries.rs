//! The entries of a group: what a [`super::Membership`] stores for its successors, from feature level 5.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use qute_proto::group_state::entry_list;
use qute_proto::v1;

use super::Group;
use crate::error::{Code, Error, Result};

/// All entries of a group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Entries {
    /// It lasts as long as the group, and is a part of its listing.
    pub header: Bytes,
    /// They are voided when anybody else can have moved the group's offsets.
    pub values: BTreeMap<String, Bytes>,
    /// How long values reserve a group that has lost its member. Brokers cut it to an hour.
    pub reservation: Duration,
}

impl Entries {
    /// The limit of [`Self::bytes`].
    pub const BYTES_MAX: usize = entry_list::BYTES_MAX;
    /// The limit of the header.
    pub const HEADER_BYTES_MAX: usize = entry_list::HEADER_BYTES_MAX;

    /// Their size, as brokers count it.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let values = self
            .values
            .iter()
            .map(|(key, it)| entry_list::bytes_of(key, it));
        self.header.len() + values.sum::<usize>()
    }
}

/// Entries as the coordinator has them.
#[derive(Debug, Clone, Default)]
pub struct StoredEntries {
    /// They are empty if none were ever written.
    pub entries: Entries,
    /// The values of the last write were voided.
    pub was_voided: bool,
    /// There are values, and their reservation has not run out.
    pub is_reserved: bool,
}

impl StoredEntries {
    pub(super) fn from_wire(wire: &v1::GroupEntries) -> Result<Self> {
        let malformed = || Error::new(Code::Protocol, "the coordinator sent malformed entries");
        Ok(Self {
            entries: Entries {
                // A copy, which does not keep the whole response in memory.
                header: Bytes::copy_from_slice(&wire.header),
                values: entry_list::decode(&wire.values).ok_or_else(malformed)?,
                reservation: Duration::from_millis(wire.reservation_ms.into()),
            },
            was_voided: wire.was_voided,
            is_reserved: wire.is_reserved,
        })
    }
}

impl Group {
    /// Its entries, with the right `describe`. `None`: the cluster is below feature level 5.
    pub async fn entries(&self) -> Result<Option<StoredEntries>> {
        let wire = self.read_entries().await?;
        wire.as_ref().map(StoredEntries::from_wire).transpose()
    }
}
