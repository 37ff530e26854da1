//! What a seed chooses before anything runs.

use super::programs::Role;
use super::recoveries::Recovery;
use crate::archives::Refusal;
use crate::jobs::one_of;

#[derive(Debug)]
pub(super) struct Setup {
    /// Without [`Role::Mirror`], the agents run the mirror.
    pub(super) roles: Vec<Role>,
    /// Whether retention deletes the table's log behind its snapshots.
    pub(super) frees_table: bool,
    pub(super) has_recreation: bool,
    /// The agents need several passes over a table.
    pub(super) has_tiny_memory: bool,
    /// What becomes of the uploads of the failing topic.
    pub(super) refusal: Refusal,
}

impl Setup {
    pub(super) fn choose(recoveries: &[Recovery]) -> Self {
        let mut roles = Role::ALL.to_vec();
        roles.retain(|it| {
            !matches!(it, Role::Mirror | Role::Compactor | Role::Archiver)
                || one_of([true, false, false])
        });
        let needs_log = |it: &Recovery| matches!(it, Recovery::Truncation | Recovery::Archive);
        // Each new owner of the archive waits for these for some time.
        let slow = one_of([Refusal::Reset, Refusal::Hang]);
        Self {
            roles,
            frees_table: !recoveries.iter().any(needs_log),
            has_recreation: recoveries
                .iter()
                .any(|it| matches!(it, Recovery::Recreation)),
            has_tiny_memory: one_of([true, false, false, false]),
            refusal: one_of([slow, Refusal::Denial, Refusal::Denial, Refusal::Denial]),
        }
    }
}
