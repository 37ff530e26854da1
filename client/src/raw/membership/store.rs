//! Loads and stores the entries of a member's group.
//!
//! Each write has a higher version than all earlier ones, so a late one changes nothing. It names the version that it changes.
//! If that is unknown or no longer the stored one, all values are sent.

use qute_proto::group_state::entry_list;
use qute_proto::v1;

use super::Membership;
use crate::client::Client;
use crate::error::{Code, Error, Result};
use crate::raw::{Entries, Group, StoredEntries};

/// What the member knows about the stored entries.
#[derive(Default)]
pub(super) struct Store {
    /// In which tenure they were loaded.
    tenure: Option<u64>,
    /// The epoch that they had then.
    epoch: u64,
    /// The highest version that was loaded or sent.
    version: u64,
    /// The entries of that version, if it is known to be stored.
    base: Option<Entries>,
}

impl Store {
    fn note_loaded(&mut self, tenure: u64, wire: &v1::GroupEntries, entries: &Entries) {
        self.tenure = Some(tenure);
        self.epoch = wire.epoch;
        // A higher version can still be on its way. Voided entries need a write to count as whole again.
        let is_base = wire.version >= self.version && !wire.was_voided;
        self.base = is_base.then(|| entries.clone());
        self.version = self.version.max(wire.version);
    }

    /// The next write, without its sender.
    fn begin_write(&mut self, entries: &Entries) -> v1::WriteEntriesRequest {
        let difference = self
            .base
            .take()
            .map(|it| entry_list::difference(&it.values, &entries.values));
        // With the deleted keys, it can be too large for a request.
        let difference = difference.filter(|it| it.len() <= Entries::BYTES_MAX);
        let base_version = difference.is_some().then_some(self.version);
        self.version = self.version.saturating_add(1);
        v1::WriteEntriesRequest {
            epoch: self.epoch,
            version: self.version,
            base_version,
            header: entries.header.clone(),
            changes: difference.unwrap_or_else(|| entry_list::encode(&entries.values)),
            reservation_ms: u32::try_from(entries.reservation.as_millis()).unwrap_or(u32::MAX),
            ..Default::default()
        }
    }
}

impl Membership {
    /// Reads the group's entries with the rights of `client`. `None`: the cluster is below feature level 5.
    ///
    /// # Errors
    /// [`crate::ErrorKind::Fenced`] if the tenure is over.
    pub async fn load(&self, client: &Client, tenure: u64) -> Result<Option<StoredEntries>> {
        let mut store = self.store.lock().await;
        let wire = Group::new(client, &self.group).read_entries().await?;
        self.member_epoch(tenure)?;
        let Some(wire) = wire else { return Ok(None) };
        let stored = StoredEntries::from_wire(&wire)?;
        store.note_loaded(tenure, &wire, &stored.entries);
        Ok(Some(stored))
    }

    /// Atomically replaces the entries that were loaded in this tenure. Calls take effect in their order.
    ///
    /// # Errors
    /// [`crate::ErrorKind::Fenced`] if the tenure is over, and [`Code::GroupLimit`] if the entries are too large.
    ///
    /// # Cancel safety
    /// A dropped or failed call can still take effect, but not after a later one.
    pub async fn store(&self, client: &Client, tenure: u64, entries: &Entries) -> Result<()> {
        entry_list::check_size(&self.group, entries.bytes()).map_err(|it| Error::from_wire(&it))?;
        let mut store = self.store.lock().await;
        let member_epoch = self.member_epoch(tenure)?;
        if store.tenure != Some(tenure) {
            let message = "the member has not loaded the entries in this tenure";
            return Err(Error::new(Code::ClaimFenced, message));
        }
        if store.base.as_ref() == Some(entries) {
            return Ok(());
        }
        let group = Group::new(client, &self.group);
        // The second attempt has all values. A lossy recovery can make it necessary.
        for _ in 0..2 {
            let request = v1::WriteEntriesRequest {
                group: self.group.clone(),
                member_id: self.id.to_wire(),
                member_epoch,
                ..store.begin_write(entries)
            };
            if group.ask(request).await?.is_stored {
                store.base = Some(entries.clone());
                return Ok(());
            }
        }
        Err(Error::new(
            Code::Protocol,
            "the coordinator neither stored nor refused the entries",
        ))
    }

    fn member_epoch(&self, tenure: u64) -> Result<u64> {
        let standing = self.standing.borrow();
        match standing.tenure() == Some(tenure) {
            true => Ok(standing.member_epoch),
            false => Err(Error::new(Code::ClaimFenced, "the member's tenure is over")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_after_one_with_an_unknown_result_has_all_values_and_a_higher_version() {
        let mut entries = Entries::default();
        entries.values.insert("a".to_owned(), "1".into());
        let wire = v1::GroupEntries {
            version: 7,
            ..Default::default()
        };
        let mut store = Store::default();
        store.note_loaded(1, &wire, &entries);
        let first = store.begin_write(&entries);
        assert_eq!(
            (first.base_version, first.version, first.changes.len()),
            (Some(7), 8, 0)
        );

        let second = store.begin_write(&entries);
        store.note_loaded(2, &wire, &entries);
        for (write, version) in [(second, 9), (store.begin_write(&entries), 10)] {
            assert_eq!((write.base_version, write.version), (None, version));
            assert_eq!(write.changes, entry_list::encode(&entries.values));
        }
    }
}
