//! Several archives for one group, and archives that have grown old.

use futures::TryStreamExt as _;
use object_store::ObjectStore as _;
use object_store::memory::InMemory;
use qute_client::group::OffsetCommit;
use tokio::time::sleep;

use super::*;
use crate::catalog::{TOPICS, directory};
use crate::store::numbered;

impl World {
    async fn copy_archive(&self, place: &str) -> Archive {
        let copy = InMemory::new();
        let objects: Vec<_> = self.store.list(None).try_collect().await.unwrap();
        for object in objects {
            let bytes = self.archive.get(&object.location, u64::MAX).await;
            copy.put(&object.location, bytes.unwrap().unwrap().into())
                .await
                .unwrap();
        }
        Archive::in_store(Arc::new(copy), place)
    }
}

#[tokio::test(start_paused = true)]
async fn other_archive_or_outdated_copy_is_refused_until_the_group_is_given_up() {
    for (is_copy, is_released) in [(false, false), (false, true), (true, false), (true, true)] {
        let world = World::archived(1).await;
        let other = match is_copy {
            true => world.copy_archive("copy").await,
            // As the same path on another host.
            false => Archive::in_store(Arc::new(InMemory::new()), "memory"),
        };
        world.write(0, 1);
        to_end(&world.archiver()).await.unwrap();
        if is_released {
            let unnamed = [OffsetCommit::new(TOPIC, 0, 4)];
            world.client.groups().commit(GROUP, unnamed).await.unwrap();
        }
        world.write(0, 1);
        let other = Archiver::new(&world.client, other, [TOPIC]);
        let repeating = tokio::time::timeout(EVERY, other.run()).await.unwrap();
        for ended in [repeating, to_end(&other).await] {
            assert_error(&ended.unwrap_err(), ErrorKind::Refused, "its own group");
        }
        assert_eq!((world.committed().await, other.status().objects), (4, 0));
        world.client.groups().delete(GROUP).await.unwrap();
        to_end(&other).await.unwrap();
        assert_eq!(world.committed().await, 6);
    }
}

async fn paths(store: &dyn object_store::ObjectStore) -> Vec<Path> {
    let paths = store.list(None).map_ok(|it| it.location);
    paths.try_collect().await.unwrap()
}

/// As that of an agent.
fn persistent(archiver: Archiver) -> Archiver {
    let archiver = archiver.every(EVERY).persistent(true);
    archiver.backup(|| async { Ok(b"{}".to_vec()) })
}

#[tokio::test(start_paused = true)]
async fn unmounted_archive_is_awaited_and_not_created_again() {
    let world = World::new(1).await;
    // Without topics, no commit names the archive.
    let start = || persistent(Archiver::new(&world.client, world.archive.clone(), [""; 0]));
    let mut objects = Vec::new();
    beside(&start(), async {
        sleep(EVERY / 2).await;
        for path in paths(&*world.store).await {
            objects.push((world.take(&path).await, path));
        }
        sleep(EVERY * 2).await;
    })
    .await;
    let archiver = start();
    beside(&archiver, async {
        sleep(EVERY).await;
        assert!(paths(&*world.store).await.is_empty());
        assert!(archiver.health().error.unwrap().contains("Mount its disk"));
        for (bytes, path) in objects {
            world.store.put(&path, bytes.into()).await.unwrap();
        }
        sleep(EVERY * 2).await;
    })
    .await;
    assert!(archiver.health().error.is_none() && archiver.status().backup_ms.is_some());
}

#[tokio::test(start_paused = true)]
async fn wrong_place_gets_neither_new_topics_nor_backups() {
    for is_empty in [true, false] {
        let (world, store) = (World::archived(1).await, Arc::new(InMemory::new()));
        world.fake.add_topic("new", 1);
        let start = || {
            let archive = Archive::in_store(store.clone(), "memory");
            Archiver::new(&world.client, archive, ["new"]).allow_gaps(true)
        };
        if !is_empty {
            to_end(&start().group("second")).await.unwrap();
        }
        let before = paths(&*store).await;
        let refused = to_end(&start().matching(|_| true)).await.unwrap_err();
        assert_error(
            &refused,
            ErrorKind::Refused,
            "reset qute-archive --to forget",
        );
        let archiver = persistent(start());
        beside(&archiver, sleep(EVERY * 2)).await;
        assert_eq!(archiver.health().error, Some(refused.to_string()));
        assert_eq!(paths(&*store).await, before);
        // This command has no topic of the other archive.
        to_end(&start()).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn moved_archive_goes_on_with_a_warning() {
    let mut world = World::archived(1).await;
    world.archive = world.copy_archive("moved").await;
    world.write(0, 1);
    to_end(&world.archiver()).await.unwrap();
    world.assert_has(0..4).await;
    world.assert_warned("was at memory before");
}

#[tokio::test(start_paused = true)]
async fn last_object_in_cold_storage_is_continued() {
    let world = World::archived(2).await;
    world.store.script.lock().cold = vec![world.path(0), world.path(2)];
    world.write(0, 1);
    to_end(&world.archiver()).await.unwrap();
    world.store.script.lock().cold.clear();
    world.assert_has(0..6).await;
    assert_eq!(*world.warnings.lock(), "");
}

#[tokio::test(start_paused = true)]
async fn busy_topic_gets_no_description_for_each_round() {
    let world = World::archived(1).await;
    let archiver = world.archiver().backup(|| async { Ok(b"{}".to_vec()) });
    beside(&archiver, async {
        for _ in 0..6 {
            world.write(0, 1);
            sleep(EVERY).await;
        }
    })
    .await;
    let descriptions = directory(TOPICS, TOPIC, world.id());
    assert_eq!(
        world.archive.numbers(&descriptions).await.unwrap(),
        [0, 1, 2]
    );
}

#[tokio::test]
async fn highest_number_is_found_beyond_pages_and_holes() {
    let (store, directory) = (Arc::new(InMemory::new()), Path::from("d"));
    let archive = Archive::in_store(store.clone(), "memory");
    assert_eq!(archive.highest_number(&directory).await.unwrap(), None);
    for numbers in [5..1004, 1004..1005, 1005..1006, 1006..3200, 90_000..90_001] {
        let last = numbers.end - 1;
        for number in numbers {
            store
                .put(&numbered(&directory, number), "".into())
                .await
                .unwrap();
        }
        assert_eq!(
            archive.highest_number(&directory).await.unwrap(),
            Some(last)
        );
    }
}
