//! The checks of certificates, and of what the doctor may see.

use std::time::{Duration, SystemTime};

use qute_client::{BrokerStatus, ClusterInfo, TopicDescription};

use super::gather::Findings;
use super::report::{Check, named, ok, warn};
use crate::text::counted;
use crate::text::time::{shown_time, unix_ms};

/// As in the alert `QuteCertificateExpiring`.
const EXPIRES_SOON: Duration = Duration::from_secs(14 * 24 * 60 * 60);

pub(super) fn certificate(findings: &Findings, status: &BrokerStatus) -> Option<Check> {
    let (_, expires) = findings
        .certificates
        .iter()
        .find(|(id, _)| *id == status.id)?;
    let (subject, message) = (
        named(status),
        format!("ends at {}", shown_time(unix_ms(*expires))),
    );
    Some(match *expires < SystemTime::now() + EXPIRES_SOON {
        true => warn(
            "certificate",
            &subject,
            message,
            "replace its files: the broker uses them within seconds",
        ),
        false => ok("certificate", &subject, message),
    })
}

pub(super) fn hidden_topics(topics: &[TopicDescription], view: &ClusterInfo) -> Option<Check> {
    let seen = topics
        .iter()
        .filter(|it| !qute_proto::topic::is_reserved(&it.name))
        .count();
    let hidden = (view.topics as usize)
        .checked_sub(seen)
        .filter(|it| *it > 0)?;
    let message = format!(
        "{} not checked: this caller may not describe them",
        counted(hidden, "topic")
    );
    Some(warn(
        "partitions",
        "hidden",
        message,
        "`qute acl add NAME describe 'topic:*'` allows it",
    ))
}
