//! The metrics agree with the truth and with `cluster info`, and have no series of deleted topics.

use std::collections::BTreeSet;

use super::observation::Observation;
use crate::report::Violation;
use crate::samples::Samples;

/// `scrapes` are those of all healthy brokers, or none.
pub(crate) fn check(seen: &Observation, scrapes: &[Samples]) -> Result<(), Violation> {
    let wrong = scrapes.iter().find_map(|it| wrong_series(seen, it));
    let wrong = wrong.or_else(|| wrong_total(seen, scrapes));
    wrong.map_or(Ok(()), |message| Err(Violation::new("metrics", message)))
}

fn wrong_series(seen: &Observation, scrape: &Samples) -> Option<String> {
    let topics = seen.partitions.iter().map(|it| it.topic.as_str());
    let topics: BTreeSet<&str> = topics.chain(["__cluster"]).collect();
    let mut series = BTreeSet::new();
    scrape.0.iter().find_map(|it| {
        if !series.insert((&it.name, &it.labels)) {
            return Some(format!("a series stands twice: {it:?}"));
        }
        // A relay reports the rows of a missing topic until they are deleted.
        let is_of_relay = it.labels.get("kind").is_some_and(|kind| kind == "relay");
        let is_deleted = !is_of_relay && !topics.contains(it.labels.get("topic")?.as_str());
        is_deleted.then(|| format!("a deleted topic has a series: {it:?}"))
    })
}

fn wrong_total(seen: &Observation, scrapes: &[Samples]) -> Option<String> {
    scrapes.first()?;
    let unsettled = || seen.unsettled.iter();
    let expected = [
        ("qute_controller", 1),
        (
            "qute_ready",
            seen.brokers.iter().filter(|it| it.is_ready()).count(),
        ),
        ("qute_partitions", seen.partitions.len()),
        (
            "qute_partitions_leaderless",
            unsettled().filter(|it| !it.is_led).count(),
        ),
        (
            "qute_partitions_under_replicated",
            unsettled().filter(|it| !it.behind.is_empty()).count(),
        ),
    ];
    expected.into_iter().find_map(|(name, count)| {
        let total: f64 = scrapes.iter().filter_map(|it| it.sum(name, &[])).sum();
        (total != count as f64).then(|| format!("{name} is {total} in total, not {count}"))
    })
}

#[cfg(test)]
mod tests {
    use super::super::observation::assert_found;
    use super::*;

    #[test]
    fn wrong_numbers_and_leftover_series_are_found() {
        let check_with = |more: &str| {
            let healthy = "qute_controller 1\nqute_ready 3\nqute_partitions{topic=\"t\"} 1\n";
            check(
                &Observation::example(3),
                &[Samples::parse(&[healthy, more].concat())],
            )
        };
        check_with("").unwrap();
        assert_found(
            check_with("qute_partition_term{topic=\"gone\",partition=\"0\"} 1"),
            "deleted",
        );
        assert_found(check_with("qute_controller 0"), "twice");
        assert_found(
            check_with("qute_partitions_leaderless{topic=\"t\"} 1"),
            "not 0",
        );
    }
}
