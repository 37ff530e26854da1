//! Records that wait are counted, or their number is unknown.

use tokio::time::sleep;

use super::store::Put;
use super::*;
use crate::format::MARKER;

#[tokio::test(start_paused = true)]
async fn archive_that_is_gone_has_no_count_until_it_is_back() {
    let world = World::archived(1).await;
    let (archiver, marker) = (world.archiver().persistent(true), Path::from(MARKER));
    let id = Path::from("qute-archive-id");
    assert_eq!(archiver.pending_records(), None);
    beside(&archiver, async {
        for _ in 0..8 {
            sleep(EVERY * 2 / 3).await;
            assert_eq!(archiver.pending_records(), Some(0));
        }
        let taken = [
            (&marker, world.take(&marker).await),
            (&id, world.take(&id).await),
        ];
        world.write(0, 1);
        sleep(EVERY).await;
        assert_eq!(archiver.pending_records(), None);
        world.store.script.lock().puts = vec![Put::Fail; 100].into();
        for (path, bytes) in taken {
            world.store.put(path, bytes.into()).await.unwrap();
        }
        sleep(EVERY * 2).await;
        assert_eq!(archiver.pending_records(), Some(2));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn missing_leader_or_hung_store_leaves_no_count_of_zero() {
    for is_hung in [false, true] {
        let world = World::archived(1).await;
        let archiver = world.archiver();
        beside(&archiver, async {
            sleep(EVERY / 2).await;
            assert_eq!(archiver.pending_records(), Some(0));
            world.write(0, 1);
            match is_hung {
                true => world.store.script.lock().get_delay = Some(LIMIT),
                false => world.fake.set_leader(0, 0, 9),
            }
            sleep(EVERY * 3).await;
            assert_eq!(archiver.pending_records(), None, "{is_hung}");
        })
        .await;
    }
}
