//! Which cluster is behind a bootstrap list. After the loss of all disks, another one has the same addresses.

use std::time::Duration;

use futures::future::join_all;
use qute_client::{Client, ClientConfig, raw};
use tokio::time::sleep;

use super::problems::of_cluster;
use crate::error::Error;

const CHECK_EVERY: Duration = Duration::from_secs(5);

enum Contact {
    Own,
    Silent,
    Foreign,
}

/// One attempt.
pub(super) async fn connect(config: &ClientConfig) -> Result<Client, Error> {
    let client = Client::lazy(config.clone()).map_err(of_cluster)?;
    client.wait_for_index(0).await.map_err(of_cluster)?;
    match contact(&client).await {
        Contact::Foreign => Err(Error::failed(
            "the bootstrap list names brokers of different clusters",
        )),
        Contact::Own | Contact::Silent => Ok(client),
    }
}

/// Returns once the list leads to another cluster. Until then, `on_contact` is told whether the client's own one answers.
pub(super) async fn replaced(client: &Client, on_contact: &dyn Fn(bool)) {
    on_contact(true);
    loop {
        sleep(CHECK_EVERY).await;
        match contact(client).await {
            Contact::Own => on_contact(true),
            Contact::Silent => on_contact(false),
            Contact::Foreign => return,
        }
    }
}

/// The addresses vote, so that one stray broker neither draws an agent away from a living cluster nor keeps it.
async fn contact(client: &Client) -> Contact {
    let addresses = client.config().bootstrap.addresses().iter();
    let votes = join_all(addresses.map(|it| is_own(client, Some(it.as_str())))).await;
    let count = |vote: bool| votes.iter().filter(|it| **it == Some(vote)).count();
    let (own, foreign) = (count(true), count(false));
    // All brokers can have moved to addresses that the list lacks.
    if own > foreign || (own == 0 && is_own(client, None).await == Some(true)) {
        Contact::Own
    } else if foreign > 0 {
        Contact::Foreign
    } else {
        Contact::Silent
    }
}

/// `None` if the broker is silent, or in no cluster yet.
async fn is_own(client: &Client, address: Option<&str>) -> Option<bool> {
    match client.greeting(address).await {
        Ok(greeting) => Some(greeting.cluster_id? == raw::cluster_id(client)?),
        Err(error) => (raw::code(&error) == raw::Code::WrongCluster).then_some(false),
    }
}
