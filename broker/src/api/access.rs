//! The `Access` service: users, rules and quotas. Every broker serves it, because it passes changes on to the controller.

use qute_proto::internal::{ChangeAccessCommand, User};
use qute_proto::v1::access_server::{Access, AccessServer};
use qute_proto::v1::{self, AddUserResponse, ChangeRulesResponse, RemoveUserResponse, UserInfo};
use tonic::{Request, Response, Status};

use super::outcome::respond;
use super::server::MESSAGE_BYTES_MAX;
use crate::cluster::Cluster;
use crate::cluster::metadata::access::{hash, new_token};

/// See the module.
pub struct AccessApi(Cluster);

impl AccessApi {
    /// The tonic server, with its limits set.
    #[must_use]
    pub fn server(cluster: Cluster) -> AccessServer<Self> {
        AccessServer::new(Self(cluster)).max_encoding_message_size(MESSAGE_BYTES_MAX)
    }
}

#[tonic::async_trait]
impl Access for AccessApi {
    async fn add_user(
        &self,
        request: Request<v1::AddUserRequest>,
    ) -> Result<Response<AddUserResponse>, Status> {
        let v1::AddUserRequest { name, valid_ms } = request.into_inner();
        let token = new_token();
        let expires_ms = match valid_ms {
            0 => 0,
            valid_ms => qute_raft::wall_ms().saturating_add(valid_ms),
        };
        let change = ChangeAccessCommand {
            add_users: vec![User {
                name,
                token_hash: hash(&token).to_vec().into(),
                expires_ms,
            }],
            ..ChangeAccessCommand::default()
        };
        Ok(respond(match self.0.admin().change_access(change).await {
            Ok(cluster_index) => AddUserResponse {
                token,
                cluster_index,
                error: None,
            },
            Err(error) => AddUserResponse {
                error: Some(error),
                ..AddUserResponse::default()
            },
        }))
    }

    async fn remove_user(
        &self,
        request: Request<v1::RemoveUserRequest>,
    ) -> Result<Response<RemoveUserResponse>, Status> {
        let change = ChangeAccessCommand {
            remove_users: vec![request.into_inner().name],
            ..ChangeAccessCommand::default()
        };
        let changed = self.0.admin().change_access(change).await;
        Ok(respond(RemoveUserResponse {
            error: changed.as_ref().err().cloned(),
            cluster_index: changed.unwrap_or_default(),
        }))
    }

    async fn change_rules(
        &self,
        request: Request<v1::ChangeRulesRequest>,
    ) -> Result<Response<ChangeRulesResponse>, Status> {
        let v1::ChangeRulesRequest { add, remove } = request.into_inner();
        let change = ChangeAccessCommand {
            add_rules: add,
            remove_rules: remove,
            ..ChangeAccessCommand::default()
        };
        let changed = self.0.admin().change_access(change).await;
        Ok(respond(ChangeRulesResponse {
            error: changed.as_ref().err().cloned(),
            cluster_index: changed.unwrap_or_default(),
        }))
    }

    async fn set_quota(
        &self,
        request: Request<v1::SetQuotaRequest>,
    ) -> Result<Response<v1::SetQuotaResponse>, Status> {
        let change = ChangeAccessCommand {
            set_quotas: vec![request.into_inner().quota.unwrap_or_default()],
            ..ChangeAccessCommand::default()
        };
        let changed = self.0.admin().change_access(change).await;
        Ok(respond(v1::SetQuotaResponse {
            error: changed.as_ref().err().cloned(),
            cluster_index: changed.unwrap_or_default(),
        }))
    }

    async fn describe_access(
        &self,
        _request: Request<v1::DescribeAccessRequest>,
    ) -> Result<Response<v1::DescribeAccessResponse>, Status> {
        let view = self.0.view();
        let users = view.access.users.iter().map(|(name, user)| UserInfo {
            name: name.clone(),
            expires_ms: user.expires_ms,
        });
        Ok(Response::new(v1::DescribeAccessResponse {
            users: users.collect(),
            rules: view.access.rules.clone(),
            quotas: view.access.quotas.values().cloned().collect(),
        }))
    }
}
