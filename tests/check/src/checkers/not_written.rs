//! A record that has failed as `NotWritten` is never read.

use super::facts::Facts;
use crate::history::SendResult;

pub(super) fn check(facts: &Facts<'_>) -> Vec<String> {
    let found = facts.observations.iter().filter_map(|seen| {
        let (at, SendResult::NotWritten(code)) = facts.writes.get(&seen.record?)?.result? else {
            return None;
        };
        Some(format!(
            "{seen} has failed as not written at {at:.3?}: {code}"
        ))
    });
    found.collect()
}

#[cfg(test)]
mod tests {
    use super::super::fixture::Run;
    use super::*;

    #[test]
    fn only_a_record_that_may_be_written_may_be_read() {
        let stored = |result| Run::with(0).send().resolve(result).stored(&[0]);
        stored(SendResult::MaybeWritten("timeout")).passes(check);
        let run = stored(SendResult::NotWritten("timeout"));
        run.fails(check, "t/0 offset 0 (final read");
        run.reader("r", |_| {})
            .receive("r", &[0])
            .trim(1)
            .fails(check, "offset 0 (r,");
    }
}
