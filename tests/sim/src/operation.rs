//! The clients and the observer that the seeds give to `qute-operations`.

use std::time::Duration;

use parking_lot::Mutex;
use qute_client::{Client, ClientConfig};
use qute_operations::{Error, Notice, Observer, failure};

/// Has the deadlines of the command line, and as that, fails at once if no broker listens.
pub(crate) async fn connect(bootstrap: &str) -> Result<Client, Error> {
    let connecting = async {
        let config = ClientConfig::new(bootstrap)?
            .connect_timeout(Duration::from_secs(3))
            .call_timeout(Duration::from_secs(10));
        let client = Client::lazy(config)?;
        client.wait_for_index(0).await.map(|()| client)
    };
    connecting.await.map_err(|error| failure(&error))
}

/// Keeps and logs what an operation says.
#[derive(Debug, Default)]
pub(crate) struct Notices(Mutex<Vec<Notice>>);

impl Notices {
    pub(crate) fn warnings(&self) -> Vec<String> {
        let warning = |notice: &Notice| match notice {
            Notice::Warning(text) => Some(text.clone()),
            _ => None,
        };
        self.0.lock().iter().filter_map(warning).collect()
    }
}

impl Observer for Notices {
    fn notice(&self, notice: Notice) {
        tracing::info!("an operation says: {notice}");
        self.0.lock().push(notice);
    }
}
