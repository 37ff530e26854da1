//! Asking: everything that the checks go by, from one look at the cluster.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use futures::future::join_all;
use qute_client::group::{GroupAdmin, GroupLag, GroupListing};
use qute_client::raw::tasks::AGENT_GROUP;
use qute_client::raw::{BrokerLoad, broker_load};
use qute_client::{
    BrokerId, BrokerState, BrokerStatus, Client, ClusterInfo, Error, TopicDescription,
    UnreadyBroker,
};
use qute_operations::tasks::{self, Survey};
use qute_proto::topic::is_compacted;
use qute_proto::v1::ConnectedService;
use tokio::time::timeout;

use super::disks::{self, PartitionSize};
use super::groups::Backlog;
use super::transactions::NOTABLE_AGE;
use crate::args::REDRIVE_GROUP;
use crate::commands::queue::dead_letters;
use crate::commands::queue::retention::{self, Hold};
use crate::commands::transaction::survey::Survey as Transactions;
use crate::port::PortOwner;

/// Of each round, without `--timeout`. A coordinator that is down must not hold up the report that says so.
pub(crate) const ROUND_TIMEOUT: Duration = Duration::from_secs(3);
/// An agent has this long to find a table. Topics have no time of creation, so the oldest record stands in for it.
const NEW_TABLE: Duration = Duration::from_secs(120);
const NO_ANSWER: &str = "a coordinator or a leader has not answered in time";

/// What one address answered.
pub(super) struct Answer {
    /// The address that was asked.
    pub address: String,
    /// What came back.
    pub outcome: Result<BrokerStatus, Error>,
    /// What came back beside the status.
    pub load: BrokerLoad,
    /// Who listens there, if no broker has answered.
    pub listener: Option<PortOwner>,
}

/// What was found.
pub(super) struct Findings {
    /// Of the addresses in the bootstrap list, in its order.
    pub bootstrap: Vec<Answer>,
    /// Of the addresses of registered brokers that are not in the bootstrap list.
    pub advertised: Vec<Answer>,
    /// Of the brokers that answered, those that are not ready.
    pub unready: Vec<UnreadyBroker>,
    /// When the certificates of the brokers end.
    pub certificates: Vec<(BrokerId, SystemTime)>,
    /// The topics, those of the cluster itself too; `None` while there is no cluster to ask.
    pub topics: Option<Result<Vec<TopicDescription>, Error>>,
    /// Empty without the topics.
    pub work: WorkFindings,
    /// Empty unless a disk is short of space.
    pub sizes: Vec<PartitionSize>,
}

/// What was found about groups. What the caller may not see is left out.
#[derive(Default)]
pub(super) struct WorkFindings {
    pub queues: Vec<(String, Result<GroupLag, Error>)>,
    /// Of the other groups, or why some are not measured.
    pub backlogs: Vec<Result<Backlog, String>>,
    pub holds: Vec<Hold>,
    /// Topics, each with the number of its dead letters that wait, or why some are not counted.
    pub dead_letters: Vec<Result<(String, u64), String>>,
    /// The topics that have a partition whose copy has not ended.
    pub copying: Vec<String>,
    pub transactions: Transactions,
    pub tasks: Survey,
    /// Whether the agents' group has members. `None` if that is not known.
    pub has_agents: Option<bool>,
    /// The tables that have no record older than [`NEW_TABLE`].
    pub new_tables: BTreeSet<String>,
    /// Why queues or holds are missing.
    pub error: Option<String>,
}

/// Looks. Takes about `limit` for each of its rounds at most, and the call timeout for the topics.
pub(super) async fn gather(client: &Client, bootstrap: &[String], limit: Duration) -> Findings {
    let mut findings = Findings {
        bootstrap: ask_all(client, bootstrap.iter().cloned()).await,
        advertised: Vec::new(),
        unready: Vec::new(),
        certificates: Vec::new(),
        topics: None,
        work: WorkFindings::default(),
        sizes: Vec::new(),
    };
    let Some(view) = findings.view() else {
        return findings;
    };
    let asked: BTreeSet<&String> = bootstrap.iter().collect();
    let brokers = view.brokers.iter().map(|broker| &broker.address);
    let others: BTreeSet<String> = brokers
        .filter(|address| !address.is_empty() && !asked.contains(address))
        .cloned()
        .collect();
    let formed = view.formed;
    let mut answering = view.brokers.clone();
    findings.advertised = ask_all(client, others).await;
    answering.retain(|broker| {
        findings
            .statuses()
            .any(|it| it.id == broker.id && it.address == broker.address)
    });
    let certificates = answering.iter().map(async |broker| {
        let greeting = client.greeting(Some(&broker.address)).await.ok()?;
        Some((broker.id, greeting.certificate_expires?))
    });
    let (unready, certificates) =
        tokio::join!(client.unready_brokers(&answering), join_all(certificates));
    findings.unready = unready;
    findings.certificates = certificates.into_iter().flatten().collect();
    if formed {
        let groups = client.groups();
        let (topics, groups) =
            tokio::join!(client.list_all_topics(), timeout(limit, groups.list()));
        if let Ok(topics) = &topics {
            let groups = match groups {
                Ok(listed) => listed.map_err(|error| error.to_string()),
                Err(_) => Err(NO_ANSWER.to_owned()),
            };
            let short = findings.short_of_space();
            (findings.work, findings.sizes) = tokio::join!(
                gather_work(client, topics, groups, limit),
                sizes(client, topics, &short, limit)
            );
        }
        findings.topics = Some(topics);
    }
    findings
}

async fn gather_work(
    client: &Client,
    topics: &[TopicDescription],
    groups: Result<Vec<GroupListing>, String>,
    limit: Duration,
) -> WorkFindings {
    let mut error = groups.as_ref().err().cloned();
    let groups = groups.unwrap_or_default();
    let names = Vec::from_iter(
        groups
            .iter()
            .filter_map(|it| it.queue.map(|_| it.group.as_str())),
    );
    let has_redriven = groups.iter().any(|it| it.group == REDRIVE_GROUP);
    let admin = client.groups().leader_timeout(limit);
    let (tasks, new_tables, transactions, lags, backlogs, holds, letters) = tokio::join!(
        tasks::survey(client, topics, limit),
        timeout(limit, new_tables(client, topics)),
        transactions(client, topics, limit),
        admin.lags(&names),
        backlogs(&admin, &groups),
        timeout(limit, retention::holds(client, topics)),
        timeout(limit, dead_letters::waiting(client, topics, has_redriven))
    );
    let lags = lags.unwrap_or_else(|error| vec![Err(error); names.len()]);
    let dead_letters = match letters {
        // Without the list of groups, redriven dead letters would count as waiting.
        _ if error.is_some() => Vec::new(),
        Ok(counts) => Vec::from_iter(
            counts
                .into_iter()
                .map(|it| it.map_err(|error| error.to_string())),
        ),
        Err(_) => vec![Err(NO_ANSWER.to_owned())],
    };
    error = error.or_else(|| match &holds {
        Ok(holds) => holds
            .iter()
            .find_map(|it| it.as_ref().err().map(Error::to_string)),
        Err(_) => Some(NO_ANSWER.to_owned()),
    });
    WorkFindings {
        has_agents: has_agents(client, &tasks, limit).await,
        tasks,
        new_tables: new_tables.unwrap_or_default(),
        error,
        queues: names.into_iter().map(str::to_owned).zip(lags).collect(),
        backlogs,
        copying: copying(&transactions),
        transactions,
        holds: holds.unwrap_or_default().into_iter().flatten().collect(),
        dead_letters,
    }
}

/// Qute's own groups have other checks, and so have partitions whose leaders do not answer.
async fn backlogs(admin: &GroupAdmin, groups: &[GroupListing]) -> Vec<Result<Backlog, String>> {
    let others = (groups.iter()).filter(|it| it.queue.is_none() && !it.group.starts_with("qute-"));
    let names = Vec::from_iter(others.map(|it| it.group.as_str()));
    let lags = match admin.lags(&names).await {
        Ok(lags) => lags,
        Err(error) => vec![Err(error); names.len()],
    };
    let backlogs = names
        .into_iter()
        .zip(lags)
        .filter_map(|(name, lag)| match lag {
            Ok(lag) => Backlog::of(name, &lag).map(Ok),
            Err(error) if error.code() == "unknown_group" => None,
            Err(error) => Some(Err(error.to_string())),
        });
    backlogs.collect()
}

/// Asks only if the answer can explain a late task, or that agents have none.
async fn has_agents(client: &Client, survey: &Survey, limit: Duration) -> Option<bool> {
    let mut tasks = survey.tasks.iter().filter(|it| it.is_of_agent()).peekable();
    let is_open = tasks.peek().is_none() || tasks.any(|it| it.task.is_late);
    if survey.error.is_some() || survey.is_restricted || !is_open {
        return None;
    }
    let groups = client.groups();
    match timeout(limit, groups.describe(AGENT_GROUP)).await.ok()? {
        Ok(group) => Some(!group.members.is_empty()),
        Err(error) => (error.code() == "unknown_group").then_some(false),
    }
}

async fn new_tables(client: &Client, topics: &[TopicDescription]) -> BTreeSet<String> {
    let (mut names, mut starts) = (BTreeSet::new(), Vec::new());
    for topic in topics.iter().filter(|it| is_compacted(&it.config)) {
        names.insert(topic.name.clone());
        let led = topic.partitions.iter().filter(|it| it.leader.is_some());
        starts.extend(led.map(|it| (topic.name.as_str(), it.partition, 0, None)));
    }
    let answers = client.check_positions(&starts).await;
    for ((name, ..), answer) in starts.into_iter().zip(answers) {
        if answer.is_ok_and(|it| Duration::from_millis(it.age_ms) > NEW_TABLE) {
            names.remove(name);
        }
    }
    names
}

async fn transactions(
    client: &Client,
    topics: &[TopicDescription],
    limit: Duration,
) -> Transactions {
    let survey = Transactions::of(client, topics, limit).await;
    survey.with_owners(client, NOTABLE_AGE, limit).await
}

/// Settings do not show every copy: they can be altered, and a recovery can take back the end of one.
fn copying(survey: &Transactions) -> Vec<String> {
    let ends = survey.ends.iter().filter(|it| it.answer.is_copying);
    let mut names = Vec::from_iter(ends.map(|it| it.topic.clone()));
    names.dedup();
    names
}

/// Measures the partitions that have a replica on one of these brokers.
async fn sizes(
    client: &Client,
    topics: &[TopicDescription],
    short: &[BrokerId],
    limit: Duration,
) -> Vec<PartitionSize> {
    let (mut sizes, mut places, mut queries) = (Vec::new(), Vec::new(), Vec::new());
    for topic in topics
        .iter()
        .filter(|it| !qute_proto::topic::is_reserved(&it.name))
    {
        for partition in &topic.partitions {
            let brokers = Vec::from_iter(partition.replicas.iter().map(|it| it.broker));
            if !brokers.iter().any(|it| short.contains(it)) {
                continue;
            }
            // The call would wait for a missing leader, and lose the other answers to the timeout.
            if partition.leader.is_some() {
                places.push(sizes.len());
                queries.push((topic.name.as_str(), partition.partition));
            }
            sizes.push(PartitionSize {
                topic: topic.name.clone(),
                brokers,
                bytes: None,
            });
        }
    }
    if !queries.is_empty() {
        let answers = timeout(limit, client.partition_sizes(&queries)).await;
        for (place, answer) in places.into_iter().zip(answers.unwrap_or_default()) {
            sizes[place].bytes = answer.ok().flatten();
        }
    }
    sizes
}

async fn ask_all(client: &Client, addresses: impl IntoIterator<Item = String>) -> Vec<Answer> {
    let ask = |address: String| async move {
        let (outcome, load, listener) = match broker_load(client, &address).await {
            Ok((status, load)) => (Ok(status), load, None),
            Err(error) => (
                Err(error),
                BrokerLoad::default(),
                PortOwner::look(&address).await,
            ),
        };
        Answer {
            address,
            outcome,
            load,
            listener,
        }
    };
    join_all(addresses.into_iter().map(ask)).await
}

pub(super) fn alive(view: &ClusterInfo) -> usize {
    let states = view.brokers.iter().map(|broker| broker.state);
    states
        .filter(|it| !matches!(it, BrokerState::Suspect | BrokerState::Dead))
        .count()
}

impl Findings {
    /// The newest view that any broker has; of those, that of the broker that hears the most others.
    pub(super) fn view(&self) -> Option<&ClusterInfo> {
        let views = self.statuses().map(|status| &status.view);
        views.max_by_key(|view| (view.formed, view.cluster_index, alive(view)))
    }

    /// All answers.
    pub(super) fn answers(&self) -> impl Iterator<Item = &Answer> {
        self.bootstrap.iter().chain(&self.advertised)
    }

    fn statuses(&self) -> impl Iterator<Item = &BrokerStatus> {
        self.answers()
            .filter_map(|answer| answer.outcome.as_ref().ok())
    }

    /// One status of each broker that answered, by id: one may be reached by several addresses.
    pub(super) fn brokers(&self) -> Vec<&BrokerStatus> {
        let mut brokers: Vec<_> = self.statuses().collect();
        brokers.sort_by_key(|status| status.id);
        brokers.dedup_by_key(|status| status.id);
        brokers
    }

    /// The load that came with this status.
    pub(super) fn load(&self, status: &BrokerStatus) -> Option<&BrokerLoad> {
        let is_its = |answer: &&Answer| answer.outcome.as_ref().is_ok_and(|it| it.id == status.id);
        self.answers().find(is_its).map(|answer| &answer.load)
    }

    /// The programs that have announced themselves to any broker, each once.
    pub(super) fn services(&self) -> Vec<&ConnectedService> {
        let mut services = Vec::new();
        for service in self.answers().flat_map(|it| &it.load.services) {
            if !services.contains(&service) {
                services.push(service);
            }
        }
        services.sort_by_key(|it| (&it.program, &it.address));
        services
    }

    /// Whether a survivor says that a forced recovery has given this broker up. Brokers that joined later do not know.
    pub(super) fn is_given_up(&self, broker: BrokerId) -> bool {
        let mut lists = self.answers().filter_map(|it| it.load.given_up.as_ref());
        lists.any(|it| it.contains(&broker))
    }

    /// Whether a broker's release does not say which brokers it has given up.
    pub(super) fn may_hide_recovery(&self) -> bool {
        self.answers()
            .any(|it| it.outcome.is_ok() && it.load.given_up.is_none())
    }

    fn short_of_space(&self) -> Vec<BrokerId> {
        let statuses = self.statuses();
        let short = statuses.filter(|it| it.storage.is_some_and(disks::is_short));
        short.map(|it| it.id).collect()
    }

    /// The leader of `__cluster`, which counts only if it says so itself.
    pub(super) fn controller(&self) -> Option<BrokerId> {
        let says_so = |status: &&BrokerStatus| status.view.controller == Some(status.id);
        self.statuses().find(says_so).map(|status| status.id)
    }
}
