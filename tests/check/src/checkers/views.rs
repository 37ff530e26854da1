//! What a client knows never goes back (S28): neither its index of `__cluster`, nor a topic's number of partitions.
//! Each forced recovery, which takes the cluster itself back, allows one step to the clients from before it.

use std::collections::BTreeMap;

use super::facts::Facts;
use crate::history::{Entry, Event};

pub(super) fn check(facts: &Facts<'_>) -> Vec<String> {
    let (mut found, mut lasts) = (Vec::new(), BTreeMap::new());
    let mut followed = BTreeMap::new();
    for Entry { at, event } in facts.entries {
        if let Event::Viewed {
            program,
            topic,
            reach,
        } = event
            && let name = topic.as_deref().unwrap_or("__cluster")
            && facts.judges(facts.is_kept(name, *at))
            && let Some(last) = lasts
                .insert((program, name), reach)
                .filter(|it| *it > reach)
        {
            let connected = facts.clients.get(&**program).map(|it| it.0);
            let earlier = facts.recoveries.partition_point(|it| Some(*it) < connected);
            let steps = followed.entry((program, name)).or_insert(earlier);
            if facts.recoveries.get(*steps).is_some_and(|it| it < at) {
                *steps += 1;
                continue;
            }
            found.push(format!(
                "{name}: the view of {program} went back from {last} to {reach} at {at:.3?}"
            ));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::super::fixture::Run;
    use super::*;

    #[test]
    fn s28_only_another_client_may_know_less() {
        let view = |program: &str, reach| Event::Viewed {
            program: program.into(),
            topic: Some("t".into()),
            reach,
        };
        let run = Run::with(0).event(view("a", 2)).event(view("b", 1));
        run.passes(check);
        let recovered = run.clone().recover(0).event(view("a", 1));
        recovered.passes(check);
        let connected = Event::Connected("c".into(), std::time::Duration::ZERO);
        let later = recovered.clone().event(connected).event(view("c", 2));
        later.event(view("c", 1)).fails(check, "from 2 to 1");
        recovered.event(view("a", 0)).fails(check, "from 1 to 0");
        run.event(view("a", 1)).fails(check, "from 2 to 1");
    }
}
