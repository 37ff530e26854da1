//! Which look at a cluster is reported.

use std::cell::RefCell;

use super::super::super::report::Diagnosis;
use super::super::super::settling::settled;
use super::*;

fn creating_a_topic() -> Findings {
    let mut findings = healthy();
    edit(&mut findings, 0, |status| {
        status.replicas.as_mut().unwrap().desired += 1;
    });
    findings.topics = Some(Ok(vec![topic(&[1, 2], None)]));
    findings
}

/// The reported status if the looks find these states in turn, and how many looks there were.
async fn reported(states: [Findings; 2]) -> (Status, usize) {
    let states = RefCell::new(states.into_iter());
    let look = || async {
        let findings = states.borrow_mut().next().unwrap();
        Diagnosis::of(all(&findings, &target()))
    };
    let status = settled(look).await.status;
    (status, 2 - states.into_inner().len())
}

#[tokio::test(start_paused = true)]
async fn missing_leader_fails_only_if_it_stays_missing() {
    let passing = [creating_a_topic(), healthy()];
    assert_eq!(reported(passing).await, (Status::Ok, 2));
    let lasting = [creating_a_topic(), creating_a_topic()];
    assert_eq!(reported(lasting).await, (Status::Fail, 2));
}

#[tokio::test(start_paused = true)]
async fn health_and_dead_brokers_are_reported_at_once() {
    let healthy_first = [healthy(), creating_a_topic()];
    assert_eq!(reported(healthy_first).await, (Status::Ok, 1));
    let mut outage = creating_a_topic();
    outage.bootstrap[1] = no_answer("h2:1", None).await;
    edit_view(&mut outage, |it| it.brokers[1].state = BrokerState::Dead);
    assert_eq!(reported([outage, healthy()]).await, (Status::Fail, 1));
}
