//! Kafka's calls for ACLs are answered as by a broker without an authorizer. MirrorMaker then skips its syncing of ACLs, while it takes a
//! missing call for a failure. Qute's rules are not translated, since their principals and operations are not Kafka's.

use kafka_protocol::messages::create_acls_response::AclCreationResult;
use kafka_protocol::messages::delete_acls_response::DeleteAclsFilterResult;
use kafka_protocol::messages::{
    CreateAclsRequest, CreateAclsResponse, DeleteAclsRequest, DeleteAclsResponse,
    DescribeAclsRequest, DescribeAclsResponse,
};
use tracing::warn;

use crate::context::Context;
use crate::error::ResponseError;

const NOT_OFFERED: &str = "Kafka's ACLs are not offered: use `qute acl`";

pub(crate) fn describe_acls(_: &DescribeAclsRequest) -> DescribeAclsResponse {
    DescribeAclsResponse::default()
        .with_error_code(ResponseError::SecurityDisabled.code())
        .with_error_message(Some(NOT_OFFERED.into()))
}

pub(crate) fn create_acls(cx: &Context, request: &CreateAclsRequest) -> CreateAclsResponse {
    let count = request.creations.len();
    if count > 0 {
        warn!(peer = %cx.peer, client = &*cx.client_id, count, "refused to create ACLs. {NOT_OFFERED}");
    }
    let result = AclCreationResult::default()
        .with_error_code(ResponseError::SecurityDisabled.code())
        .with_error_message(Some(NOT_OFFERED.into()));
    CreateAclsResponse::default().with_results(vec![result; count])
}

pub(crate) fn delete_acls(request: &DeleteAclsRequest) -> DeleteAclsResponse {
    let result = DeleteAclsFilterResult::default()
        .with_error_code(ResponseError::SecurityDisabled.code())
        .with_error_message(Some(NOT_OFFERED.into()));
    DeleteAclsResponse::default().with_filter_results(vec![result; request.filters.len()])
}
