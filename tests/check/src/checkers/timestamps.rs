//! A search by timestamp finds what a linear scan of the records finds.

use super::facts::Facts;

pub(super) fn check(facts: &Facts<'_>) -> Vec<String> {
    let mut found = Vec::new();
    for (place, log) in &facts.state.topics {
        let read_end = log
            .timestamps
            .last_key_value()
            .map_or(0, |(last, _)| last + 1);
        for (wanted, listed) in &log.searches {
            let mut stored = log.timestamps.range(listed.log_start_offset..);
            let possible = match stored.find(|(_, timestamp)| **timestamp >= *wanted) {
                Some((first, _)) => *first..=*first,
                // Records may have been written since the read.
                None => read_end.max(listed.log_start_offset)..=listed.high_watermark,
            };
            facts.judges(possible.start() == possible.end());
            let offset = listed.offset;
            if !possible.contains(&offset) {
                found.push(format!("{place}: the search for the timestamp {wanted} gave {offset}, not one of {possible:?}"));
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use qute_client::ListedOffset;

    use super::super::fixture::Run;
    use super::*;

    #[test]
    fn search_gives_the_first_stored_record_at_or_after_the_time() {
        let search = |wanted: i64, log_start_offset: u64, offset: u64| {
            let listed = ListedOffset {
                partition: 0,
                offset,
                log_start_offset,
                high_watermark: 3,
                leader_epoch: 1,
            };
            let mut run = Run::with(3);
            run.log().timestamps.extend([(0, 9), (1, -4), (2, 5)]);
            run.log().searches.push((wanted, listed));
            run
        };
        search(5, 0, 0).passes(check);
        search(5, 0, 2).fails(check, "0..=0");
        search(5, 1, 2).passes(check);
        search(6, 1, 3).passes(check);
        search(6, 1, 2).fails(check, "3..=3");
    }
}
