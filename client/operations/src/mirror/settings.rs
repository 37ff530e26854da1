//! Which settings a copy should have.
//!
//! A setting of a copy that is not as the mirror has left it is an override. It stays until somebody gives it the original's value.

use std::collections::{BTreeMap, BTreeSet};

use qute_client::TopicChanges;
use qute_client::raw::Consent;
use qute_proto::topic::DEAD_LETTERS;
use tokio::time::Instant;

use super::Mirroring;
use super::errors::{of_destination, of_source};
use super::state::links::Followed;
use crate::error::Error;

pub(super) type Settings = BTreeMap<String, String>;

/// Whether each cluster compacts tables by default.
#[derive(Clone, Copy)]
pub(super) struct Consents {
    source: Consent,
    pub(super) destination: Consent,
}

impl Consents {
    pub(super) async fn of(mirroring: &Mirroring<'_>) -> Result<Self, Error> {
        let (source, destination) = tokio::join!(
            Consent::of(&mirroring.source),
            Consent::of(&mirroring.destination)
        );
        Ok(Self {
            source: source.map_err(|error| of_source(&error))?,
            destination: destination.map_err(|error| of_destination(&error))?,
        })
    }

    /// The settings for a copy of a topic with these.
    pub(super) fn wanted(self, original: &Settings) -> Settings {
        carried(self.destination.import(&self.source.export(original)))
    }
}

pub(super) fn carried(mut settings: Settings) -> Settings {
    // The destination has its own number of brokers.
    settings.remove("replicas");
    // These groups commit in the source, so the copy would keep its records for ever.
    settings.remove("retention_groups");
    // Producers register a topic in each cluster, which is neither a change to follow nor an override.
    settings.retain(|key, value| key != DEAD_LETTERS || value != "true");
    settings
}

/// What is known of the settings of one copy.
pub(super) struct Following {
    pub(super) followed: Followed,
    /// Those of the original and of the copy when nothing was left to do.
    pub(super) settled: Option<(Settings, Settings)>,
    pub(super) refused_at: Option<Instant>,
}

impl Following {
    pub(super) fn new(followed: Followed) -> Self {
        Self {
            followed,
            settled: None,
            refused_at: None,
        }
    }
}

/// What has to change in a copy, and what is to be remembered afterwards.
pub(super) fn plan(
    before: &Followed,
    wanted: &Settings,
    copy: &Settings,
) -> (TopicChanges, Followed) {
    let mut changes = TopicChanges::new();
    let mut after = Followed::default();
    let keys = wanted
        .keys()
        .chain(copy.keys())
        .chain(before.overrides.keys());
    for key in BTreeSet::from_iter(keys) {
        let present = copy.get(key);
        let mut value = wanted.get(key);
        let is_override = match before.overrides.get(key) {
            Some(known) => present != value || present == known.as_ref(),
            None => present != value && present != before.applied.get(key),
        };
        if is_override {
            after.overrides.insert(key.clone(), present.cloned());
            continue;
        }
        // The original can still have records from before its limit was lowered.
        let limit = |text: Option<&String>| text.and_then(|it| it.parse().ok()).unwrap_or(u64::MAX);
        if key == "record_bytes_max" && limit(value) < limit(present) {
            value = present;
        }
        after
            .applied
            .extend(value.map(|it| (key.clone(), it.clone())));
        changes = match value {
            _ if value == present => changes,
            Some(value) => changes.set(key, value),
            None => changes.unset(key),
        };
    }
    (changes, after)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each step has the values of the original and of the copy, and that of the copy afterwards. An empty one is not set.
    fn check(key: &str, steps: &[[&str; 3]]) {
        let settings = |value: &str| {
            Settings::from_iter((!value.is_empty()).then(|| (key.to_owned(), value.to_owned())))
        };
        let mut followed = Followed::default();
        for step in steps {
            let [wanted, mut copy, expected] = step.map(settings);
            let (changes, after) = plan(&followed, &wanted, &copy);
            copy.retain(|key, _| !changes.unset.contains(key));
            copy.extend(changes.set);
            assert_eq!(copy, expected, "{step:?}");
            followed = after;
        }
    }

    #[test]
    fn override_outlasts_an_equal_original_and_ends_when_it_is_taken_back() {
        check(
            "retention_ms",
            &[
                ["5", "", "5"],
                ["", "5", ""],
                ["", "-1", "-1"],
                ["-1", "-1", "-1"],
                ["7", "-1", "-1"],
                ["7", "7", "7"],
                ["8", "7", "8"],
                ["9", "", ""],
            ],
        );
    }

    #[test]
    fn limit_of_records_only_rises() {
        check(
            "record_bytes_max",
            &[
                ["50", "50", "50"],
                ["9", "50", "50"],
                ["100", "50", "100"],
                ["", "100", ""],
                ["9", "", ""],
            ],
        );
    }
}
