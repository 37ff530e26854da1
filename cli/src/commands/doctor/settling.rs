//! A second look at trouble that a healthy cluster has for a moment, while it creates a topic or moves a leader.

use std::time::Duration;

use super::report::{Diagnosis, Status};

/// Long enough for new replicas to open and elect a leader.
const PAUSE: Duration = Duration::from_secs(2);

/// The diagnosis of `look`, or of one more look if the trouble may pass by itself.
pub(super) async fn settled<F: Future<Output = Diagnosis>>(look: impl Fn() -> F) -> Diagnosis {
    let first = look().await;
    if !may_pass(&first) {
        return first;
    }
    tokio::time::sleep(PAUSE).await;
    look().await
}

/// Whether replicas have trouble that no absent or faulty broker explains.
fn may_pass(diagnosis: &Diagnosis) -> bool {
    let troubles = |kinds: &[&str]| {
        let mut checks = diagnosis.checks.iter();
        checks.any(|it| it.status != Status::Ok && kinds.contains(&it.check))
    };
    troubles(&["replicas", "partitions", "readiness"])
        && !troubles(&["bootstrap", "cluster", "broker", "fault"])
}
