//! Whether all brokers are ready, so that any one of them can be stopped.

use std::collections::BTreeSet;

use futures::future::join_all;
use qute_proto::ids::BrokerId;

use super::Admin;
use super::BrokerDescription;
use super::cluster::{ROUND_TIMEOUT, describe};
use crate::env;
use crate::net::Address;

/// A broker that is not ready: see [`Admin::unready_brokers`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct UnreadyBroker {
    /// Its id.
    pub id: BrokerId,
    /// Its name.
    pub name: String,
    /// The lines of its `/readyz`, or why it did not answer. Human-readable.
    pub reasons: Vec<String>,
}

impl Admin {
    /// Asks each of these brokers whether it is ready; 3 s at most. If none of [`Admin::brokers`] is returned, it is safe to
    /// stop any one broker.
    ///
    /// A broker that does not answer is not ready, unless it has no voting replica. One whose release does not report
    /// readiness is ready if it answers.
    ///
    /// # Cancel safety
    /// Safe: the call is read-only.
    pub async fn unready_brokers(&self, brokers: &[BrokerDescription]) -> Vec<UnreadyBroker> {
        let deadline = env::deadline(ROUND_TIMEOUT.min(self.shared.config.call_timeout));
        let mut asked = Vec::new();
        for broker in brokers {
            asked.push(async move {
                let address = Address::from(broker.address.as_str());
                match describe(&self.shared, &address, deadline).await {
                    Ok(answer) if answer.broker_id == broker.id.0 => Ok(answer),
                    Ok(_) => Err(format!("another broker answers at {address}")),
                    Err(error) => Err(format!("it does not answer: {}", error.message())),
                }
            });
        }
        let answers = join_all(asked).await;
        let voting = answers
            .iter()
            .flatten()
            .flat_map(|it| &it.voting_broker_ids);
        let voting: BTreeSet<u64> = voting.copied().collect();
        let unready = brokers.iter().zip(answers).filter_map(|(broker, answer)| {
            let reasons = match answer {
                Ok(answer) => answer.not_ready,
                Err(reason) if voting.is_empty() || voting.contains(&broker.id.0) => vec![reason],
                Err(_) => Vec::new(),
            };
            (!reasons.is_empty()).then(|| UnreadyBroker {
                id: broker.id,
                name: broker.name.clone(),
                reasons,
            })
        });
        unready.collect()
    }
}
