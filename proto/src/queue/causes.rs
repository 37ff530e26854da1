//! Why jobs were parked. Spans name their cause by an id, so that many jobs share one text.
//!
//! The table forgets the cause that was used longest ago. The highest id leaves only for a higher one, so no id is used twice.

use crate::ids::MemberId;
use crate::v1::ParkingCause;

pub(super) const CAUSES_MAX: usize = 100;
const TEXT_BYTES_MAX: usize = 200;

/// The part of a cause that a queue keeps.
#[doc(hidden)]
#[must_use]
pub fn short_cause(text: &str) -> &str {
    text.split_at(text.floor_char_boundary(TEXT_BYTES_MAX)).0
}

/// The cause that was used last is at the end.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Causes(pub(super) Vec<ParkingCause>);

impl Causes {
    /// Returns the id of the cause, or 0 if it is not kept.
    pub(super) fn insert(&mut self, member: MemberId, text: &str) -> u32 {
        let highest = self.0.iter().map(|it| it.id).max().unwrap_or(0);
        if text.is_empty() || highest == u32::MAX {
            return 0;
        }
        let text = short_cause(text);
        let member_id = member.to_wire();
        let is_same = |it: &ParkingCause| it.text == text && it.member_id == member_id;
        let id = match self.0.iter().position(is_same) {
            Some(place) => self.0.remove(place).id,
            None => highest + 1,
        };
        if self.0.len() >= CAUSES_MAX {
            self.0.remove(0);
        }
        self.0.push(ParkingCause {
            id,
            text: text.to_owned(),
            member_id,
        });
        id
    }

    pub(super) fn bytes(&self) -> usize {
        self.0.len() * (size_of::<ParkingCause>() + TEXT_BYTES_MAX)
    }
}
