//! No outage and no forced recovery makes a consumer fail. Only a topic that may not exist does.

use qute_client::ErrorKind;

use super::facts::Facts;
use crate::history::{Change, Entry, Event};

pub(super) fn check(facts: &Facts<'_>) -> Vec<String> {
    let mut excused = Vec::new();
    let found = facts.entries.iter().filter_map(|Entry { at, event }| {
        if let Event::Exited(program) = event {
            facts.judges(!excused.contains(program));
        }
        let Event::Failed {
            program,
            kind,
            topic,
            message,
        } = event
        else {
            return None;
        };
        let began = facts.consumers.get(&**program).map_or(*at, |it| it.began);
        let may_be_absent = topic.as_deref().is_some_and(|name| {
            let mut done = facts.changes.iter().filter(|it| it.done < began);
            let is_created = done
                .any(|it| matches!(it.change, Change::CreateTopic { topic, .. } if topic == name));
            !is_created || !facts.is_kept(name, *at)
        });
        let is_allowed =
            may_be_absent && matches!(kind, ErrorKind::NotFound | ErrorKind::Recreated);
        excused.extend(is_allowed.then(|| program.clone()));
        (!is_allowed).then(|| format!("{program} has failed at {at:.3?} with {kind:?}: {message}"))
    });
    found.collect()
}

#[cfg(test)]
mod tests {
    use super::super::fixture::Run;
    use super::*;

    #[test]
    fn consumer_fails_only_for_a_missing_topic() {
        let failed = |kind| Event::Failed {
            program: "r".into(),
            kind,
            topic: Some("t".into()),
            message: String::new(),
        };
        let deleted = || Run::with(0).change(Change::DeleteTopic { topic: "t".into() });
        deleted().event(failed(ErrorKind::NotFound)).passes(check);
        deleted()
            .event(failed(ErrorKind::Timeout))
            .fails(check, "Timeout");
        Run::with(0)
            .event(failed(ErrorKind::NotFound))
            .fails(check, "NotFound");
    }
}
