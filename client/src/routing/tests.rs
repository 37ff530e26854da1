//! The view and its tasks against brokers.

use std::time::Duration;

use futures::future::join_all;
use qute_proto::ids::BrokerId;

use super::*;
use crate::error::Code;
use crate::testing::fake::{Fake, TOPIC};
use crate::{Client, ClientConfig};

fn routing(client: &Client) -> &Arc<Routing> {
    &client.shared.routing
}

fn leader(client: &Client) -> Option<(u64, u64)> {
    let topic = routing(client).known_topic(TOPIC)?;
    topic.leader(0).map(|l| (l.broker.0, l.epoch))
}

/// Waits until the client's view says so.
async fn until_leader(client: &Client, wanted: (u64, u64)) {
    let in_use = TopicsInUse::of(routing(client), &TOPIC.into());
    let mut changes = in_use.changes();
    while leader(client) != Some(wanted) {
        changes.changed().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn refreshes_wanted_by_a_thousand_are_one_call_in_flight() {
    let fake = Fake::start(1, 1).await;
    let client = fake.client().await;
    fake.state.lock().metadata.delay = Duration::from_millis(100);
    let before = fake.state.lock().metadata.total;
    let refreshed = join_all((0..1000).map(|_| routing(&client).refresh())).await;
    assert!(refreshed.iter().all(Result::is_ok));
    let calls = fake.state.lock();
    assert_eq!(calls.metadata.under_way_max, 1);
    let total = calls.metadata.total - before;
    assert!((1..=2).contains(&total), "{total} calls");
}

#[tokio::test(start_paused = true)]
async fn unknown_topic_looked_up_by_a_thousand_asks_the_controller_once_at_a_time() {
    let fake = Fake::start(1, 1).await;
    let client = fake.client().await;
    fake.state.lock().metadata.delay = Duration::from_millis(50);
    let before = fake.state.lock().metadata.total;
    let deadline = tokio::time::Instant::now() + Duration::from_secs(20);
    let found = join_all((0..1000).map(|_| routing(&client).topic("none", deadline))).await;
    for topic in found {
        assert_eq!(topic.unwrap_err().exact(), Code::UnknownTopic);
    }
    let calls = fake.state.lock();
    // A refresh and a search may be under way together.
    assert!(calls.metadata.under_way_max <= 2);
    let total = calls.metadata.total - before;
    assert!(total <= 8, "{total} calls");
}

#[tokio::test(start_paused = true)]
async fn view_that_nobody_pushes_is_refreshed_by_its_age() {
    let fake = Fake::start(1, 1).await;
    fake.state.lock().metadata.watch_is_dead = true;
    let config = ClientConfig::new(&fake.bootstrap()).unwrap();
    let config = config.metadata_max_age(Duration::from_millis(50));
    let client = Client::connect_with(config).await.unwrap();
    until_leader(&client, (1, 5)).await;
    fake.set_leader(0, 1, 6);
    until_leader(&client, (1, 6)).await;
}

#[tokio::test(start_paused = true)]
async fn view_of_a_silent_broker_is_refreshed_elsewhere() {
    let fake = Fake::start(2, 1).await;
    let client = fake.client().await;
    fake.isolate(1);
    fake.state.lock().partition(0).leader = (2, 6);
    // Whoever pushes, and however often the old view is told.
    routing(&client).request_refresh_elsewhere(BrokerId(1));
    until_leader(&client, (2, 6)).await;
}

#[tokio::test(start_paused = true)]
async fn topic_gone_recreated_or_there_is_told_apart() {
    let fake = Fake::start(1, 1).await;
    let client = fake.client().await;
    let deadline = env::deadline(Duration::from_secs(20));
    let old = routing(&client).topic(TOPIC, deadline).await.unwrap();
    assert!(matches!(
        routing(&client).confirm(&old).await.unwrap(),
        Some(Incarnation::Present(_))
    ));
    let topic = fake.change(|state| {
        state.cluster_index += 1;
        state.topics.remove(TOPIC).unwrap()
    });
    let gone = routing(&client).confirm(&old).await.unwrap().unwrap();
    assert_eq!(gone, Incarnation::Missing);
    assert_eq!(gone.error(&old).unwrap().exact(), Code::UnknownTopic);
    fake.change(|state| {
        state.cluster_index += 1;
        let anew = (qute_proto::ids::TopicId::random(), topic.1);
        state.topics.insert(TOPIC.to_owned(), anew);
    });
    let anew = routing(&client).confirm(&old).await.unwrap().unwrap();
    assert!(matches!(&anew, Incarnation::Recreated(topic) if topic.id != old.id));
    assert_eq!(anew.error(&old).unwrap().exact(), Code::TopicRecreated);
    assert_eq!(
        routing(&client).incarnation(&old),
        anew,
        "S28: now for good"
    );
}

#[tokio::test(start_paused = true)]
async fn topic_that_nobody_can_vouch_for_is_not_called_gone() {
    let fake = Fake::start(1, 1).await;
    let config = ClientConfig::new(&fake.bootstrap()).unwrap();
    let client = Client::connect_with(config.call_timeout(Duration::from_millis(200)))
        .await
        .unwrap();
    let deadline = env::deadline(Duration::from_secs(20));
    let topic = routing(&client).topic(TOPIC, deadline).await.unwrap();
    // Its brokers know no leader of `__cluster`.
    fake.state.lock().controller = 9;
    let mut missing = Topic::clone(&topic);
    missing.name = "other".into();
    assert_eq!(routing(&client).confirm(&missing).await.unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn call_for_a_missing_topic_ends_by_its_deadline_without_a_controller() {
    let fake = Fake::start(1, 1).await;
    let client = fake.client().await;
    let deadline = env::deadline(Duration::from_secs(1));
    let topic = routing(&client).topic(TOPIC, deadline).await.unwrap();
    fake.state.lock().controller = 9;
    let mut missing = Topic::clone(&topic);
    missing.name = "other".into();
    let mut search = LeaderSearch::new(routing(&client), Destination::Leader(missing.into(), 0));
    let error = search.next(deadline).await.unwrap_err();
    assert_eq!(error.exact(), Code::Timeout);
    assert!(env::now() < deadline + Duration::from_millis(100));
}

#[tokio::test(start_paused = true)]
async fn call_for_a_topic_that_is_denied_by_now_ends_with_the_denial() {
    let fake = Fake::start(1, 1).await;
    let client = fake.client().await;
    let deadline = env::deadline(Duration::from_secs(20));
    let topic = routing(&client).topic(TOPIC, deadline).await.unwrap();
    let mut search = LeaderSearch::new(routing(&client), Destination::Leader(topic, 0));
    tokio::time::sleep(Duration::from_secs(1)).await;
    fake.change(|state| {
        state.denied.push(TOPIC.to_owned());
        state.cluster_index += 1;
    });
    tokio::time::sleep(Duration::from_secs(1)).await;
    let error = search.next(deadline).await.unwrap_err();
    assert_eq!(error.exact(), Code::Denied);
}

#[tokio::test(start_paused = true)]
async fn token_that_an_open_connection_refuses_is_no_denial_before_another_does() {
    let fake = Fake::start(1, 1).await;
    let client = fake.client().await;
    let deadline = env::deadline(Duration::from_secs(20));
    let topic = routing(&client).topic(TOPIC, deadline).await.unwrap();
    for (refusals, is_denied) in [(1, false), (2, true)] {
        fake.state.lock().metadata.fail = Some((refusals, tonic::Code::Unauthenticated));
        assert_eq!(routing(&client).confirm(&topic).await.is_err(), is_denied);
    }
}

#[tokio::test(start_paused = true)]
async fn denial_of_the_controller_is_not_ended_by_a_watch_that_lacks_the_topic() {
    let fake = Fake::start(1, 1).await;
    fake.change(|state| state.denied.push(TOPIC.to_owned()));
    let client = fake.client().await;
    let deadline = env::deadline(Duration::from_secs(20));
    routing(&client).topic(TOPIC, deadline).await.unwrap_err();
    let mut watched = fake.state.lock().view_of(1);
    watched.absent = vec![TOPIC.to_owned()];
    routing(&client).take(&watched, false).unwrap();
    assert!(routing(&client).denied.lock().contains_key(TOPIC));
}

#[cfg(feature = "tls")]
#[tokio::test(start_paused = true)]
async fn tls_error_of_a_connected_client_is_final_only_if_every_broker_has_one() {
    for is_second_down in [false, true] {
        let fake = Fake::start(2, 1).await;
        let mut view = fake.state.lock().view_of(1);
        if is_second_down {
            view.brokers[1].address = crate::testing::fake::refused_address();
        }
        let config = ClientConfig::new(&format!("qutes://{}", view.brokers[0].address)).unwrap();
        let client = Client::lazy(config.tls(crate::Tls::new("missing.pem"))).unwrap();
        routing(&client).take(&view, false).unwrap();

        let error = client.list_topics().await.unwrap_err();
        assert_eq!(error.is_retriable(), is_second_down, "{error}");
        assert_eq!(error.exact() == Code::Tls, !is_second_down, "{error}");
        assert!(error.to_string().contains("missing.pem"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn s28_view_goes_back_only_by_the_word_of_the_controller() {
    let fake = Fake::start(2, 1).await;
    let client = fake.client().await;
    let _in_use = TopicsInUse::of(routing(&client), &TOPIC.into());
    until_leader(&client, (1, 5)).await;
    let index = client.cluster_index();
    fake.change(|state| {
        state.cluster_index -= 5;
        state.partition(0).leader = (2, 3);
    });
    // There is no broker 9, and its epoch is above that of the real controller.
    for (controller, expected) in [(9, (index, Some((1, 5)))), (1, (index - 5, Some((2, 3))))] {
        fake.state.lock().controller = controller;
        for _ in 0..10 {
            routing(&client).refresh().await.unwrap();
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        assert_eq!((client.cluster_index(), leader(&client)), expected);
    }
    let deadline = env::deadline(Duration::from_secs(5));
    routing(&client).confirm_view(deadline).await.unwrap();
}

#[cfg(feature = "tls")]
#[tokio::test(start_paused = true)]
async fn tls_error_of_a_leader_or_a_coordinator_ends_no_consumer() {
    let fake = Fake::start(2, 1).await;
    fake.set_coordinator("g", 1, 1);
    let mut view = fake.state.lock().view_of(1);
    // This one could be trusted.
    view.brokers[1].address = crate::testing::fake::refused_address();
    for is_member in [false, true] {
        let config = ClientConfig::new(&format!("qutes://{}", view.brokers[0].address)).unwrap();
        let client = Client::lazy(config.tls(crate::Tls::new("missing.pem"))).unwrap();
        let _in_use = [TOPIC, "__groups"].map(|it| TopicsInUse::of(routing(&client), &it.into()));
        routing(&client).take(&view, false).unwrap();
        let reading = async {
            let builder = client.consumer(TOPIC);
            let builder = if is_member {
                builder.group("g")
            } else {
                builder
            };
            builder.open().await.unwrap().next().await
        };
        let read = tokio::time::timeout(Duration::from_secs(120), reading).await;
        assert!(read.is_err(), "{read:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn s28_controller_that_has_missed_an_election_takes_no_leader_back() {
    let fake = Fake::start(2, 1).await;
    let client = fake.client().await;
    let _in_use = TopicsInUse::of(routing(&client), &TOPIC.into());
    until_leader(&client, (1, 5)).await;
    let old = fake.state.lock().view_of(1);
    fake.change(|state| state.partition(0).leader = (2, 6));
    until_leader(&client, (2, 6)).await;
    fake.state.lock().old_views.insert(1, old);
    for _ in 0..30 {
        routing(&client).refresh().await.unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(leader(&client), Some((2, 6)));
    }
}
