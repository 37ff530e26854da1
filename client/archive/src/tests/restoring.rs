//! Verification and restores agree about damaged archives.

use std::ops::Range;

use qute_client::raw::Topic;

use super::*;
use crate::catalog::{TOPICS, directory};
use crate::store::numbered;
use crate::{Restore, Selection};

#[derive(Debug, Clone, Copy, PartialEq)]
enum Damage {
    None,
    Missing,
    Header,
    Body,
}

const DAMAGES: [Damage; 4] = [Damage::None, Damage::Missing, Damage::Header, Damage::Body];

async fn damage(world: &World, path: &Path, damage: Damage) {
    let mut bytes = world.take(path).await.to_vec();
    match damage {
        Damage::None => {}
        Damage::Missing => return,
        Damage::Header => bytes[8] ^= 1,
        Damage::Body => *bytes.last_mut().unwrap() ^= 1,
    }
    world.store.put(path, bytes.into()).await.unwrap();
}

async fn restore(world: &World, id: TopicId, accepts_loss: bool) -> Result<Restore> {
    let selection = Selection {
        accepts_loss,
        ..Selection::default()
    };
    let mut restore = Restore::plan(&world.client, &world.archive, TOPIC, id, &selection).await?;
    restore.load(&|_, _| {}).await?;
    restore.finish().await?;
    Ok(restore)
}

async fn bounds(world: &World) -> Range<u64> {
    let topic = Topic::open(&world.client, TOPIC).await.unwrap();
    topic.partition(0).bounds().await.unwrap()
}

/// Each object has two records.
async fn check(objects: [Damage; 3], descriptions: Damage) {
    println!("objects {objects:?}, descriptions {descriptions:?}");
    let world = World::archived(3).await;
    let (id, mut runs) = (world.id(), Vec::<Range<u64>>::new());
    for (name, how) in [0, 2, 4].into_iter().zip(objects) {
        damage(&world, &world.path(name), how).await;
        match runs.last_mut() {
            _ if how != Damage::None => {}
            Some(run) if run.end == name => run.end += 2,
            _ => runs.push(name..name + 2),
        }
    }
    let described = directory(TOPICS, TOPIC, id);
    for number in world.archive.numbers(&described).await.unwrap() {
        damage(&world, &numbered(&described, number), descriptions).await;
    }
    let problems = world.archive.verify(&[], |_, _| ()).await.unwrap().problems;
    world.client.delete_topic(TOPIC).await.unwrap();
    let refusal = restore(&world, id, false).await.err();
    assert_eq!(
        problems.is_empty(),
        refusal.is_none(),
        "{problems:?} {refusal:?}"
    );

    let (salvaged, newest) = (
        restore(&world, id, true).await.unwrap(),
        runs.pop().unwrap_or(6..6),
    );
    assert_eq!(bounds(&world).await, newest);
    assert_eq!(salvaged.salvages()[0].readable, runs);
    assert!(restore(&world, id, false).await.unwrap().was_finished());

    // The loss is accepted once.
    world.write(0, 1);
    to_end(&world.archiver()).await.unwrap();
    let second = world.id();
    world.client.delete_topic(TOPIC).await.unwrap();
    restore(&world, second, false).await.unwrap();
    assert_eq!(bounds(&world).await, newest.start..newest.end + 2);
}

#[tokio::test(start_paused = true)]
async fn any_damage_is_found_exactly_if_it_stops_a_restore_and_leaves_the_newest_run() {
    for case in 0..64_usize {
        check(
            [0, 2, 4].map(|shift| DAMAGES[(case >> shift) % 4]),
            Damage::None,
        )
        .await;
    }
    for descriptions in [Damage::Missing, Damage::Body] {
        for middle in DAMAGES {
            check([Damage::None, middle, Damage::None], descriptions).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn survivor_that_has_lost_archived_records_is_named() {
    let world = World::archived(3).await;
    let topic = world.client.describe_topic(TOPIC).await.unwrap();
    let lost = async || {
        Restore::lost_in_survivor(&world.client, &world.archive, &topic, &[])
            .await
            .unwrap()
    };
    assert!(lost().await.is_empty());
    world.fake.change(|state| {
        let log = state.partition(0);
        log.batches.truncate(1);
        log.next_offset = 2;
    });
    assert_eq!(
        lost().await,
        [format!("{TOPIC}/0 lacks the archived offsets 2 to 5")]
    );
}
