//! `cluster info` and the metadata name what is wrong, and nothing else.

use qute_client::BrokerState;

use super::observation::{Observation, Partition};
use crate::report::Violation;

pub(crate) fn check(seen: &Observation) -> Result<(), Violation> {
    if let Some(message) = wrong_about_brokers(seen) {
        return Err(Violation::new("health", message));
    }
    for partition in &seen.partitions {
        if let Some(what) = wrong_about(seen, partition) {
            return Err(seen.violation("health", partition, what));
        }
    }
    let mut faults = seen.faults.iter().filter(|_| seen.is_healed());
    match faults.find(|it| !it.contains("--insecure")) {
        Some(fault) => Err(Violation::new(
            "health",
            format!("a healed cluster reports: {fault}"),
        )),
        None => Ok(()),
    }
}

fn wrong_about_brokers(seen: &Observation) -> Option<String> {
    for broker in &seen.brokers {
        let listed = seen.listed.iter().find(|it| Some(it.id) == broker.id);
        let state = listed.map(|it| it.state);
        let is_true = match state {
            Some(BrokerState::Alive) => broker.is_healthy(),
            Some(BrokerState::Draining) => broker.is_healthy() && broker.is_drained,
            Some(BrokerState::Dead) => !broker.is_healthy(),
            _ => false,
        };
        if !is_true {
            let (machine, condition) = (broker.machine, broker.condition);
            return Some(format!(
                "machine {machine} is {condition:?} and listed as {state:?}"
            ));
        }
    }
    let mut listed = seen.listed.iter().filter(|_| seen.is_healed());
    let former = listed.find(|it| seen.broker(it.id).is_none())?;
    Some(format!("a replaced broker is still listed: {former:?}"))
}

fn wrong_about(seen: &Observation, partition: &Partition) -> Option<&'static str> {
    let report = seen.report_of(partition);
    let is_reported_led = report.is_none_or(|it| it.is_led);
    let is_behind = |id| report.is_some_and(|it| it.behind.contains(id));
    let has_leader = partition.leader.is_some_and(|it| seen.is_healthy(it));
    let has_quorum = seen.has_quorum(partition);
    if has_quorum && !(has_leader && is_reported_led) {
        Some("has a quorum, and no healthy leader is reported")
    } else if seen.lacks_quorum(partition) && is_reported_led {
        Some("has no quorum, and is reported as led")
    } else if partition
        .voters
        .iter()
        .any(|it| !seen.is_healthy(*it) && !is_behind(it))
    {
        Some("has a dead replica that is not reported")
    } else if seen.is_healed() && report.is_some() {
        Some("is reported as unsettled in a healed cluster")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use qute_client::UnsettledPartition;
    use qute_proto::ids::BrokerId;

    use super::super::observation::assert_found;
    use super::*;

    fn behind(broker: u64) -> UnsettledPartition {
        UnsettledPartition {
            topic: "t".to_owned(),
            partition: 0,
            since_ms: 0,
            is_led: true,
            behind: vec![BrokerId(broker)],
            copies: Vec::new(),
        }
    }

    #[test]
    fn trouble_that_is_not_reported_is_found() {
        let mut seen = Observation::example(5).with_dead(1);
        assert_found(check(&seen), "Dead and listed as Some(Alive)");
        seen.listed[1].state = BrokerState::Dead;
        assert_found(check(&seen), "not reported");
        seen.unsettled.push(behind(1));
        check(&seen).unwrap();
        seen.listed[2].state = BrokerState::Dead;
        assert_found(check(&seen.with_dead(2)), "reported as led");
    }

    #[test]
    fn report_of_trouble_that_is_over_is_found() {
        let mut seen = Observation::example(4);
        check(&seen).unwrap();
        seen.faults.push("the clock is behind".to_owned());
        assert_found(check(&seen), "the clock");
        seen.unsettled.push(behind(1));
        assert_found(check(&seen), "unsettled");
        seen.partitions[0].leader = None;
        assert_found(check(&seen), "no healthy leader");
        seen.brokers.pop();
        assert_found(check(&seen), "still listed");
    }
}
