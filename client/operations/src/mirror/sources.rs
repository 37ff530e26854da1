//! Warns if the copies were filled from another cluster. An agent goes on with a restored source without being asked.

use super::attempt::Attempt;
use super::state::is_state;
use super::state::links::{self, LinkKey};
use super::state::map::Map;

/// Each source has its own state topic. One that cannot be read is left to the next attempt.
pub(super) async fn warn_of_others(attempt: &Attempt<'_>) {
    let mirroring = attempt.mirroring;
    if !mirroring.options.keep_running {
        return;
    }
    let topics = mirroring
        .destination
        .list_topics()
        .await
        .unwrap_or_default();
    for state in topics
        .iter()
        .filter(|it| is_state(it) && it.name != mirroring.state_topic)
    {
        let stored = Map::<LinkKey>::load(&mirroring.destination, &state.name)
            .await
            .unwrap_or_default();
        let other = topics.iter().find_map(|copy| {
            let name = copy.name.strip_prefix(&mirroring.options.prefix)?;
            let original = attempt.originals.get(name)?;
            links::originals(&stored, copy)
                .flat_map(|(_, link)| &link.ancestors)
                .find(|it| {
                    it.group == mirroring.group
                        && it.cluster != mirroring.source_id
                        && !original.ancestors.contains(*it)
                })
        });
        if let Some(other) = other {
            mirroring.warn_once(format!(
                "its copies also have records of cluster {}. If this cluster was restored from that one, they can have records twice \
                 and records that the restore has lost, and a failover can repeat finished work; for new copies, give the mirror \
                 another group and prefix",
                other.cluster
            ));
        }
    }
}
