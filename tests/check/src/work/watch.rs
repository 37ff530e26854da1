//! Records what a program's client knows beside the records: its sessions, its claims and its view of the cluster.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::OnceLock;
use std::time::Duration;

use qute_client::{Client, ConsumerControl};
use tokio::time::{sleep, timeout};

use super::context::{Context, Phase};
use crate::history::{Event, Name, WATCH_INTERVAL};

/// A program begins after this time, even if its client has not heard of a topic that was created again.
const PATIENCE: Duration = Duration::from_secs(2);

/// Runs `main`, and watches its client meanwhile.
pub(super) async fn client<T>(
    context: &Context,
    client: &Client,
    main: impl Future<Output = T>,
) -> T {
    let (mut known, mut lost, mut index) = (BTreeSet::new(), 0, 0);
    let _ = timeout(PATIENCE, inform(context, client, &mut known)).await;
    let mut look = LastLook(|| {
        while lost < client.stats().sessions_lost {
            lost += 1;
            context.record(Event::SessionLost(context.name.clone()));
        }
        if std::mem::replace(&mut index, client.cluster_index()) != index {
            context.record(Event::Viewed {
                program: context.name.clone(),
                topic: None,
                reach: index,
            });
        }
    });
    let informed = async {
        loop {
            sleep(PATIENCE / 2).await;
            inform(context, client, &mut known).await;
        }
    };
    tokio::select! {
        biased;
        result = looking(&mut look.0, main) => result,
        never = informed => never,
    }
}

/// Looks once more when the program ends, also by a kill.
struct LastLook<F: FnMut()>(F);

impl<F: FnMut()> Drop for LastLook<F> {
    fn drop(&mut self) {
        self.0();
    }
}

/// Runs `main`, and watches the claims of its consumer meanwhile.
pub(super) async fn claims<T>(
    context: &Context,
    control: &OnceLock<ConsumerControl>,
    main: impl Future<Output = T>,
) -> T {
    let look = || {
        if context.shared.is_before(Phase::CatchingUp) && !context.shared.load.is_paused() {
            for (place, progress) in control.get().into_iter().flat_map(|it| it.partitions()) {
                context.record(Event::Held {
                    program: context.name.clone(),
                    place,
                    epoch: progress.claim_epoch,
                    acknowledged: progress.acknowledged,
                });
            }
        }
    };
    looking(look, main).await
}

async fn looking<T>(mut look: impl FnMut(), main: impl Future<Output = T>) -> T {
    let mut main = pin!(main);
    loop {
        match timeout(WATCH_INTERVAL, &mut main).await {
            Ok(result) => return result,
            Err(_) => look(),
        }
    }
}

/// S28: once a client has waited for the index of a creation, the name means the new topic.
async fn inform(context: &Context, client: &Client, known: &mut BTreeSet<Name>) {
    for (topic, index) in context.shared.history.recreations() {
        if !known.contains(&topic) && client.wait_for_index(index).await.is_ok() {
            known.insert(topic.clone());
            context.record(Event::Informed(context.name.clone(), topic));
        }
    }
}
