//! Reports and listings of tasks, with coordinators that are missing or refuse.

use std::time::Duration;

use qute_client::Client;
use qute_client::raw::tasks::{self, Kind, Outcome, Report, Reporter, Task};
use qute_proto::v1::ErrorCode;
use tokio::time::sleep;

use crate::fake::{Fake, error, groups};

const INTERVAL: Duration = Duration::from_millis(10);
const MINUTE: Duration = Duration::from_secs(60);

async fn start() -> (Fake, Client) {
    let fake = Fake::start(1, 1).await;
    let client = fake.client().await;
    (fake, client)
}

fn mirror(name: &str) -> Report {
    Report::new(Kind::Mirror, name, "test", INTERVAL)
}

async fn list(client: &Client) -> Vec<Task> {
    tasks::list(client).await.complete().unwrap()
}

#[tokio::test(start_paused = true)]
async fn fast_runner_makes_few_calls_and_is_late_only_after_it_has_stopped() {
    let (fake, client) = start().await;
    let reporter = Reporter::new(&client, "g");
    reporter.report(mirror("m").with(Outcome::Failed("once".to_owned())));
    for _ in 0..1000 {
        reporter.report(mirror("m").with(Outcome::Succeeded));
        sleep(INTERVAL).await;
    }
    assert!(fake.state.lock().groups.calls.len() <= 12);
    let task = list(&client).await.remove(0);
    assert!(!task.is_late && !task.is_failing, "{task:?}");
    assert_eq!(task.last_error.as_deref(), Some("once"));
    sleep(MINUTE).await;
    assert!(list(&client).await[0].is_late);

    reporter.report(mirror("m"));
    reporter.forget(Kind::Mirror, "m");
    reporter.flush().await;
    assert!(list(&client).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn reporter_outlasts_a_refusal_and_an_outage_and_keeps_the_true_age() {
    let (fake, client) = start().await;
    fake.change(|state| state.groups.refuse.push_back(error(ErrorCode::Denied)));
    let reporter = Reporter::new(&client, "g");
    reporter.report(mirror("denied"));
    sleep(MINUTE).await;
    fake.change(|state| state.groups.silent = Some(1));
    reporter.report(mirror("m").with(Outcome::Succeeded));
    sleep(2 * MINUTE).await;
    fake.change(|state| state.groups.silent = None);
    sleep(MINUTE).await;
    let task = list(&client).await.remove(0);
    assert_eq!(task.id(), "mirror/m");
    assert!((179..=181).contains(&task.behind.as_secs()), "{task:?}");
}

#[tokio::test(start_paused = true)]
async fn bad_report_and_missing_coordinator_leave_the_other_tasks() {
    let (fake, client) = start().await;
    assert!(list(&client).await.is_empty());
    assert!(!fake.state.lock().topics.contains_key(groups::GROUPS));

    let failed = Outcome::Failed("x".repeat(5000));
    let mut reports =
        Vec::from_iter((0..300).map(|it| mirror(&format!("m{}", it % 5)).with(failed.clone())));
    reports[200].name.clear();
    let results = tasks::report(&client, "g", &reports).await.unwrap();
    assert!(results[200].is_err());
    assert_eq!(results.iter().flatten().count(), 299);

    let partition = |group: &str| qute_proto::partition::partition_of(group.as_bytes(), 4);
    let mut names = (0..100).map(|it| format!("g{it}"));
    let other = names.find(|it| partition(it) != partition("g")).unwrap();
    fake.set_coordinator(&other, 0, 2);
    let listing = tasks::list(&client).await;
    assert_eq!(listing.tasks.len(), 5);
    assert!(listing.error.is_some());
}
