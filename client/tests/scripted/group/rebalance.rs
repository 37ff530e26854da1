//! Partitions change hands.

use std::collections::BTreeSet;

use super::*;

/// What a member has, and what it has handled.
#[derive(Default)]
struct Seen {
    has: BTreeSet<TopicPartition>,
    handled: Vec<u32>,
    lost: Vec<TopicPartition>,
}

impl Seen {
    /// Takes an event. Records are handled and acknowledged at once.
    fn take(&mut self, event: Event) {
        match event {
            Event::Assigned(partitions) => self.has.extend(partitions),
            Event::Revoking(partitions, _) => self.has.retain(|has| !partitions.contains(has)),
            Event::Lost(partitions) => {
                self.has.retain(|has| !partitions.contains(has));
                self.lost.extend(partitions);
            }
            Event::Batch(batch) => {
                let place = TopicPartition::from((TOPIC, batch[0].partition));
                assert!(self.has.contains(&place), "{batch:?}");
                self.handled.extend(values(&batch));
                assert!(batch.ack());
            }
            other => panic!("{other:?}"),
        }
    }
}

/// Runs two members until the condition holds.
async fn run_both(
    a: (&mut Consumer, &mut Seen),
    b: (&mut Consumer, &mut Seen),
    what: &str,
    holds: impl Fn(&Seen, &Seen) -> bool,
) {
    let running = async {
        while !holds(a.1, b.1) {
            tokio::select! {
                Some(event) = a.0.next_event() => a.1.take(event.unwrap()),
                Some(event) = b.0.next_event() => b.1.take(event.unwrap()),
            }
        }
    };
    let ran = tokio::time::timeout(LIMIT, running).await;
    ran.unwrap_or_else(|_| panic!("in vain: {what}"));
}

#[tokio::test(start_paused = true)]
async fn members_share_the_partitions_and_every_record_is_handled_once() {
    let fake = Fake::start(2, 4).await;
    let client = fake.client().await;
    fill(&client, 4, 0..200).await;
    let (mut a, mut b) = (Seen::default(), Seen::default());
    let mut first = join(&client).await;
    while a.handled.len() < 50 {
        a.take(next(&mut first).await);
    }
    let mut second = join(&client).await;
    run_both(
        (&mut first, &mut a),
        (&mut second, &mut b),
        "two each",
        |a, b| a.has.len() == 2 && b.has.len() == 2,
    )
    .await;
    fill(&client, 4, 200..400).await;
    run_both(
        (&mut first, &mut a),
        (&mut second, &mut b),
        "all records",
        |a, b| a.handled.len() + b.handled.len() >= 400,
    )
    .await;
    assert!(b.handled.len() >= 100);
    second.close(LIMIT).await.unwrap();
    while a.has.len() < 4 {
        a.take(next(&mut first).await);
    }
    let mut all: Vec<u32> = a.handled.iter().chain(&b.handled).copied().collect();
    all.sort_unstable();
    assert_eq!(all, (0..400).collect::<Vec<_>>());
    assert!(a.lost.is_empty() && b.lost.is_empty());
}

/// Two members. The first one holds a record of each of two partitions when the second one joins.
struct Handover {
    first: Consumer,
    second: Consumer,
    held: BTreeMap<u32, Batch>,
    client: Client,
    _fake: Fake,
}

impl Handover {
    async fn begin(revoke_timeout: Duration) -> Self {
        let fake = Fake::start(1, 2).await;
        let client = fake.client().await;
        fill(&client, 2, 0..2).await;
        let builder = group(&client).revoke_timeout(revoke_timeout);
        let mut first = builder.open().await.unwrap();
        let mut held = BTreeMap::new();
        while held.len() < 2 {
            let batch = next_batch(&mut first).await;
            held.insert(batch[0].partition, batch);
        }
        let second = join(&client).await;
        Self {
            first,
            second,
            held,
            client,
            _fake: fake,
        }
    }

    /// The partition that has to move.
    async fn moving(&mut self) -> u32 {
        match next(&mut self.first).await {
            Event::Revoking(moving, _) => moving[0].partition,
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn partitions_that_stay_continue_while_the_others_wait_for_the_program() {
    let mut group = Handover::begin(LIMIT).await;
    let moving = group.moving().await;
    let staying = 1 - moving;
    write(&group.client, staying, 7).await;
    write(&group.client, moving, 8).await;
    assert_eq!(values(&next_batch(&mut group.first).await), [7]);
    assert!(group.second.next().now_or_never().is_none());
    assert!(group.held.remove(&moving).unwrap().ack());
    assert_eq!(
        assigned(next(&mut group.second).await),
        partitions([moving])
    );
    let batch = next_batch(&mut group.second).await;
    assert_eq!((batch[0].offset, values(&batch)), (1, vec![8]));
    assert!(
        group.held.remove(&staying).unwrap().ack(),
        "this one stayed"
    );
}

#[tokio::test(start_paused = true)]
async fn partition_that_is_not_finished_in_time_moves_and_is_read_again() {
    let mut group = Handover::begin(Duration::from_millis(50)).await;
    let moving = group.moving().await;
    match next(&mut group.first).await {
        Event::Lost(lost) => assert_eq!(lost, partitions([moving])),
        other => panic!("{other:?}"),
    }
    let held = group.held.remove(&moving).unwrap();
    let batch = next_batch(&mut group.second).await;
    assert_eq!(values(&batch), values(&held), "again");
    assert!(!held.ack());
}

#[tokio::test(start_paused = true)]
async fn partition_whose_records_are_dropped_moves_at_once() {
    let mut group = Handover::begin(Duration::from_secs(3600)).await;
    let moving = group.moving().await;
    drop(group.held.remove(&moving));
    assert!(next_batch(&mut group.second).await.ack());
}

#[tokio::test(start_paused = true)]
async fn many_members_settle_with_each_partition_in_one_hand() {
    let fake = Fake::start(2, 12).await;
    let client = fake.client().await;
    let mut members = Vec::new();
    for _ in 0..5 {
        let mut member = join(&client).await;
        members.push(tokio::spawn(async move {
            let mut seen = Seen::default();
            while let Some(event) = member.next_event().await {
                seen.take(event.unwrap());
            }
        }));
    }
    let settled = |fake: &Fake| {
        let members = fake.group(GROUP).describe(GROUP, 0, 0).members;
        let settled = members.iter().filter(|it| it.claims == it.targets);
        let claims = settled.flat_map(|it| &it.claims);
        let counts: Vec<_> = claims.map(|it| it.partitions.len()).collect();
        counts.len() == 5 && counts.iter().sum::<usize>() == 12 && counts.iter().all(|it| *it >= 2)
    };
    until("two or three each", || settled(&fake)).await;
    for member in members {
        member.abort();
    }
    until("all have left", || fake.group(GROUP).members().is_empty()).await;
}
