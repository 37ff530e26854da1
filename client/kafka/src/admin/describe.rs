//! Describes the configs of topics and gateways.

use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult, DescribeConfigsSynonym,
};
use kafka_protocol::messages::{DescribeConfigsRequest, DescribeConfigsResponse};
use kafka_protocol::protocol::StrBytes;
use qute_client::raw;

use super::catalog::{self, CONFIGS, Definition, Kind};
use super::outcome::{Outcome, code, refuse, run_each, text};
use super::settings::{self, Values};
use super::topics::visible;
use crate::config::Config;
use crate::context::Context;
use crate::error::ResponseError;

/// Types of resources.
pub(super) const TOPIC: i8 = 2;
const BROKER: i8 = 4;

/// Kafka derives the defaults of these from other configs of the broker, and names no synonym.
const WITHOUT_SYNONYM: [&str; 4] = [
    "flush.ms",
    "retention.ms",
    "segment.jitter.ms",
    "segment.ms",
];

/// Where a value comes from, with its number in the protocol.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    Topic = 1,
    Gateway = 4,
    Default = 5,
}

/// A config as clients read it.
#[derive(Clone)]
pub(super) struct Entry {
    pub(super) name: &'static str,
    pub(super) value: StrBytes,
    kind: Kind,
    pub(super) source: Source,
}

fn entry(name: &'static str, value: impl ToString, kind: Kind, source: Source) -> Entry {
    let value = value.to_string().into();
    Entry {
        name,
        value,
        kind,
        source,
    }
}

pub(crate) async fn describe_configs(
    cx: &Context,
    request: DescribeConfigsRequest,
) -> DescribeConfigsResponse {
    let outcomes = run_each(
        &request.resources,
        |it| (it.resource_type, &it.resource_name),
        |it| describe(cx, it),
    )
    .await;
    let results = outcomes.into_iter().map(|(resource, outcome)| {
        let result = DescribeConfigsResult::default()
            .with_resource_type(resource.resource_type)
            .with_resource_name(resource.resource_name.clone())
            .with_error_code(code(&outcome))
            .with_error_message(text(&outcome));
        let keys = resource.configuration_keys.as_deref().unwrap_or_default();
        let is_wanted = |entry: &Entry| keys.is_empty() || keys.iter().any(|it| it == entry.name);
        let entries = outcome.into_iter().flatten().filter(is_wanted);
        let configs = entries.map(|it| {
            described(
                it,
                resource.resource_type == TOPIC,
                request.include_synonyms,
            )
        });
        result.with_configs(configs.collect())
    });
    DescribeConfigsResponse::default().with_results(results.collect())
}

async fn describe(cx: &Context, resource: &DescribeConfigsResource) -> Outcome<Vec<Entry>> {
    let name = resource.resource_name.as_str();
    match resource.resource_type {
        TOPIC => {
            let topic = visible(raw::Topic::current(cx.client(), name).await?)?;
            Ok(of_topic(&topic.settings(cx.client()).await?))
        }
        // The defaults that were set for all brokers at run time.
        BROKER if name.is_empty() => Ok(Vec::new()),
        BROKER => match name.parse().ok().and_then(|id| of_broker(cx.config(), id)) {
            Some(entries) => Ok(entries),
            None => refuse(ResponseError::InvalidRequest, "no gateway has this id"),
        },
        _ => refuse(
            ResponseError::InvalidRequest,
            "only topics and brokers have configs",
        ),
    }
}

/// All configs of a topic with these settings.
pub(super) fn of_topic(settings: &Values) -> Vec<Entry> {
    let set = settings::load(settings);
    let entries = CONFIGS.iter().filter_map(|it| {
        Some(match set.get(it.name) {
            Some(value) => entry(it.name, value, it.kind(), Source::Topic),
            None => entry(it.name, it.default?, it.kind(), Source::Default),
        })
    });
    entries.collect()
}

/// The configs of a gateway, or `None` if there is none with this id.
fn of_broker(config: &Config, id: i32) -> Option<Vec<Entry>> {
    let protocol = match (config.has_logins(), config.certificate.is_some()) {
        (true, true) => "SASL_SSL",
        (true, false) => "SASL_PLAINTEXT",
        (false, true) => "SSL",
        (false, false) => "PLAINTEXT",
    };
    let listener = format!("{protocol}://{}", config.gateways.get(&id)?);
    let mut entries = vec![
        entry("broker.id", id, Kind::Int, Source::Gateway),
        entry("node.id", id, Kind::Int, Source::Gateway),
        entry(
            "advertised.listeners",
            listener,
            Kind::String,
            Source::Gateway,
        ),
        entry(
            "auto.create.topics.enable",
            config.auto_create_topics,
            Kind::Boolean,
            Source::Gateway,
        ),
        entry(
            "num.partitions",
            config.default_partitions,
            Kind::Int,
            Source::Gateway,
        ),
        entry("default.replication.factor", 1, Kind::Int, Source::Default),
        entry("delete.topic.enable", true, Kind::Boolean, Source::Default),
    ];
    entries.extend(CONFIGS.iter().filter_map(default_of_broker));
    Some(entries)
}

fn default_of_broker(config: &Definition) -> Option<Entry> {
    Some(entry(
        config.of_broker?,
        config.default?,
        config.kind(),
        Source::Default,
    ))
}

fn described(
    entry: Entry,
    is_of_topic: bool,
    with_synonyms: bool,
) -> DescribeConfigsResourceResult {
    let mut synonyms = Vec::new();
    if with_synonyms && (!is_of_topic || entry.source == Source::Topic) {
        synonyms.push(entry.clone());
    }
    if with_synonyms && is_of_topic && !WITHOUT_SYNONYM.contains(&entry.name) {
        synonyms.extend(catalog::find(entry.name).and_then(default_of_broker));
    }
    let synonyms = synonyms.into_iter().map(|it| {
        DescribeConfigsSynonym::default()
            .with_name(it.name.into())
            .with_value(Some(it.value))
            .with_source(it.source as i8)
    });
    DescribeConfigsResourceResult::default()
        .with_name(entry.name.into())
        .with_value(Some(entry.value))
        .with_read_only(!is_of_topic)
        .with_config_source(entry.source as i8)
        .with_config_type(entry.kind as i8)
        .with_documentation(None)
        .with_synonyms(synonyms.collect())
}
