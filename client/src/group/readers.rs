//! Which groups read each topic.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::{BoxFuture, join_all};

use super::{GroupAdmin, topic_id};
use crate::error::{Code, Result};

const GROUPS_AT_ONCE: usize = 128;

impl GroupAdmin {
    /// By topic, the groups that subscribe to it or have offsets in it, as far as the caller may describe both.
    #[doc(hidden)]
    pub fn by_topic(&self) -> BoxFuture<'_, Result<BTreeMap<String, BTreeSet<String>>>> {
        Box::pin(async move {
            let listings = self.listings().await?;
            let deadline = self.deadline();
            let topics = self.topics_by_id(deadline).await?;
            let mut readers = BTreeMap::<String, BTreeSet<String>>::new();
            for chunk in listings.chunks(GROUPS_AT_ONCE) {
                let mut calls = Vec::new();
                for listing in chunk {
                    calls.push(self.ask_for_description(&listing.group, deadline));
                }
                let answers = join_all(calls).await;
                for (listing, answer) in chunk.iter().zip(answers) {
                    let described = match answer {
                        Err(error) if error.exact() == Code::UnknownGroup => continue,
                        answer => answer?,
                    };
                    let subscribed = described.members.iter().flat_map(|it| &it.topics);
                    let mut ids = BTreeSet::from_iter(subscribed.map(|it| &it.topic_id[..]));
                    ids.extend(described.offsets.iter().map(|it| &it.topic_id[..]));
                    for id in ids {
                        if let Some(topic) = topics.get(topic_id(id)?) {
                            let groups = readers.entry(topic.name.to_string()).or_default();
                            groups.insert(listing.group.clone());
                        }
                    }
                }
            }
            Ok(readers)
        })
    }
}
