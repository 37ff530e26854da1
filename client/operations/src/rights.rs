//! The rules that `qute agent` needs.

use qute_client::AccessRule;

/// Operations, each with its resource.
type Rights = &'static [(&'static str, &'static str)];

const OWN_CLUSTER: Rights = &[
    // The defaults of topics, and backups.
    ("describe", "cluster"),
    ("read", "topic:*"),
    // `retention_groups`.
    ("alter", "topic:*"),
    // Snapshots are written and trimmed, and no rule can match the end of a name.
    ("create", "topic:*"),
    ("write", "topic:*"),
    ("delete", "topic:*"),
    // Lag, backups, and the positions that a mirror records.
    ("describe", "group:*"),
    // Memberships, commits and task reports.
    ("read", "group:qute-*"),
    // A commit goes back after records were lost.
    ("reset", "group:qute-*"),
];

const MIRROR_DESTINATION: Rights = &[
    ("create", "topic:*"),
    // Copies grow with their originals.
    ("alter", "topic:*"),
    ("write", "topic:*"),
    // Copies are compared with their originals after records were lost.
    ("read", "topic:*"),
    // The mirror trims its state.
    ("delete", "topic:qute-mirror.*"),
    // The groups of other mirrors show loops.
    ("describe", "group:*"),
];

/// What an agent does in a cluster. By default, that is all but backups of users and rules.
#[derive(Debug, Clone, Copy, Default)]
pub struct Agent {
    /// Its backups have users and rules. Only who may alter the cluster gets the hashes of tokens.
    pub with_access: bool,
    /// It only writes the copies of a mirror there.
    pub is_mirror_destination: bool,
}

impl Agent {
    /// The rules for its user or certificate.
    ///
    /// # Errors
    /// Those of [`AccessRule::allow`].
    pub fn rules(self, principal: &str) -> qute_client::Result<Vec<AccessRule>> {
        let rights = match self.is_mirror_destination {
            true => MIRROR_DESTINATION,
            false => OWN_CLUSTER,
        };
        let access = self.with_access.then_some(("alter", "cluster"));
        let rights = rights.iter().copied().chain(access);
        rights
            .map(|(operation, resource)| AccessRule::allow(principal, operation, resource))
            .collect()
    }
}
