//! Describes the configs of topics and gateways, and changes those of topics.

use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult, DescribeConfigsSynonym,
};
use kafka_protocol::messages::{
    AlterConfigsRequest, AlterConfigsResponse, DescribeConfigsRequest, DescribeConfigsResponse,
    IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse, alter_configs_request,
    alter_configs_response, incremental_alter_configs_request, incremental_alter_configs_response,
};
use kafka_protocol::protocol::StrBytes;
use qute_client::{TopicChanges, raw};
use qute_proto::topic::is_compacted;

use super::outcome::{Outcome, Refusal, code, refuse, run_each, text};
use super::settings::{self, Change, Entry};
use crate::context::Context;
use crate::error::ResponseError;

/// Types of resources.
const TOPIC: i8 = 2;
const BROKER: i8 = 4;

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
            described(it, request.include_synonyms).with_read_only(resource.resource_type != TOPIC)
        });
        result.with_configs(configs.collect())
    });
    DescribeConfigsResponse::default().with_results(results.collect())
}

async fn describe(cx: &Context, resource: &DescribeConfigsResource) -> Outcome<Vec<Entry>> {
    let name = resource.resource_name.as_str();
    match resource.resource_type {
        TOPIC => {
            let topic = raw::Topic::current(cx.client(), name).await?;
            Ok(settings::of_topic(&topic.settings(cx.client()).await?))
        }
        // The defaults that were set for all brokers at run time.
        BROKER if name.is_empty() => Ok(Vec::new()),
        BROKER => match name
            .parse()
            .ok()
            .and_then(|id| settings::of_broker(cx.config(), id))
        {
            Some(entries) => Ok(entries),
            None => refuse(ResponseError::InvalidRequest, "no gateway has this id"),
        },
        _ => refuse(
            ResponseError::InvalidRequest,
            "only topics and brokers have configs",
        ),
    }
}

fn described(entry: Entry, with_synonyms: bool) -> DescribeConfigsResourceResult {
    let value = Some(StrBytes::from(entry.value));
    let synonym = with_synonyms.then(|| {
        DescribeConfigsSynonym::default()
            .with_name(entry.name.into())
            .with_value(value.clone())
            .with_source(entry.source as i8)
    });
    DescribeConfigsResourceResult::default()
        .with_name(entry.name.into())
        .with_value(value)
        .with_config_source(entry.source as i8)
        .with_config_type(entry.kind as i8)
        .with_documentation(None)
        .with_synonyms(Vec::from_iter(synonym))
}

pub(crate) async fn alter_configs(
    cx: &Context,
    request: AlterConfigsRequest,
) -> AlterConfigsResponse {
    let outcomes = run_each(
        &request.resources,
        |it| (it.resource_type, &it.resource_name),
        |it| replace(cx, it, request.validate_only),
    )
    .await;
    let responses = outcomes.into_iter().map(|(resource, outcome)| {
        alter_configs_response::AlterConfigsResourceResponse::default()
            .with_resource_type(resource.resource_type)
            .with_resource_name(resource.resource_name.clone())
            .with_error_code(code(&outcome))
            .with_error_message(text(&outcome))
    });
    AlterConfigsResponse::default().with_responses(responses.collect())
}

async fn replace(
    cx: &Context,
    resource: &alter_configs_request::AlterConfigsResource,
    validate_only: bool,
) -> Outcome<()> {
    let topic = alterable(cx, resource.resource_type, &resource.resource_name).await?;
    let mut changes = Vec::new();
    for config in &resource.configs {
        changes.push((
            config.name.as_str(),
            config.value.as_deref().map_or(Change::Reset, Change::Set),
        ));
    }
    let changes = settings::translate(&changes, topic.is_compacted())?;
    let changes = settings::reset_others(changes, topic.is_compacted())?;
    alter(cx, &topic, changes, validate_only).await
}

pub(crate) async fn incremental_alter_configs(
    cx: &Context,
    request: IncrementalAlterConfigsRequest,
) -> IncrementalAlterConfigsResponse {
    let outcomes = run_each(
        &request.resources,
        |it| (it.resource_type, &it.resource_name),
        |it| amend(cx, it, request.validate_only),
    )
    .await;
    let responses = outcomes.into_iter().map(|(resource, outcome)| {
        incremental_alter_configs_response::AlterConfigsResourceResponse::default()
            .with_resource_type(resource.resource_type)
            .with_resource_name(resource.resource_name.clone())
            .with_error_code(code(&outcome))
            .with_error_message(text(&outcome))
    });
    IncrementalAlterConfigsResponse::default().with_responses(responses.collect())
}

async fn amend(
    cx: &Context,
    resource: &incremental_alter_configs_request::AlterConfigsResource,
    validate_only: bool,
) -> Outcome<()> {
    let topic = alterable(cx, resource.resource_type, &resource.resource_name).await?;
    let mut changes = Vec::new();
    for config in &resource.configs {
        let name = config.name.as_str();
        let change = match (config.config_operation, config.value.as_deref()) {
            (0, Some(value)) => Change::Set(value),
            (1, _) => Change::Reset,
            (2, Some(value)) => Change::Append(value),
            (3, Some(value)) => Change::Subtract(value),
            _ => {
                return refuse(
                    ResponseError::InvalidRequest,
                    format!("{name} lacks a value or a known operation"),
                );
            }
        };
        changes.push((name, change));
    }
    let changes = settings::translate(&changes, topic.is_compacted())?;
    alter(cx, &topic, changes, validate_only).await
}

async fn alterable(cx: &Context, resource_type: i8, name: &str) -> Outcome<raw::Topic> {
    if resource_type != TOPIC {
        let text = "only the configs of topics can be changed: a gateway has flags";
        return refuse(ResponseError::InvalidRequest, text);
    }
    Ok(raw::Topic::current(cx.client(), name).await?)
}

async fn alter(
    cx: &Context,
    topic: &raw::Topic,
    changes: TopicChanges,
    validate_only: bool,
) -> Outcome<()> {
    if is_compacted(&changes.set) && !topic.is_compacted() {
        for bounds in topic.bounds().await {
            if bounds?.start > 0 {
                let text = "cleanup.policy cannot become compact: the topic has deleted records, so readers would refuse it as incomplete";
                return refuse(ResponseError::InvalidConfig, text);
            }
        }
    }
    if !validate_only {
        let altered = cx.client().alter_topic(topic.name(), changes).await;
        altered.map_err(|error| Refusal::of(&error, ResponseError::InvalidConfig))?;
    }
    Ok(())
}
