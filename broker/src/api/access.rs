//! The `Access` service: users, rules and quotas. Every broker describes them, and the controller changes them.

use qute_proto::access::Resource;
use qute_proto::internal::{ChangeAccessCommand, User};
use qute_proto::v1::access_server::{self, AccessServer};
use qute_proto::v1::{self, AddUserResponse, ChangeRulesResponse, RemoveUserResponse, UserInfo};
use tonic::{Request, Response, Status};

use super::audit::objects;
use super::outcome::respond;
use super::rights::Rights;
use super::server::MESSAGE_BYTES_MAX;
use super::service::service;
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

    async fn add(&self, rights: &Rights, user: User, token: String) -> AddUserResponse {
        rights.name_object(|| format!("user:{}", user.name));
        rights.expect_new_token(&user.name);
        let change = ChangeAccessCommand {
            add_users: vec![user],
            ..ChangeAccessCommand::default()
        };
        match self.0.admin().change_access(change).await {
            Ok(cluster_index) => AddUserResponse {
                token,
                cluster_index,
                error: None,
            },
            Err(error) => AddUserResponse {
                error: Some(error),
                ..AddUserResponse::default()
            },
        }
    }
}

fn user(name: &str, token: &str, valid_ms: u64) -> User {
    User {
        name: name.to_owned(),
        token_hash: hash(token).to_vec().into(),
        expires_ms: match valid_ms {
            0 => 0,
            valid_ms => qute_raft::wall_ms().saturating_add(valid_ms),
        },
        ..User::default()
    }
}

service! {
    impl access_server::Access for AccessApi {
        fn add_user(v1::AddUserRequest) -> AddUserResponse;
        fn rotate_token(v1::RotateTokenRequest) -> AddUserResponse;
        fn import_user(UserInfo) -> AddUserResponse;
        fn remove_user(v1::RemoveUserRequest) -> RemoveUserResponse;
        fn change_rules(v1::ChangeRulesRequest) -> ChangeRulesResponse;
        fn set_quota(v1::SetQuotaRequest) -> v1::SetQuotaResponse;
        fn describe_access(v1::DescribeAccessRequest) -> v1::DescribeAccessResponse;
    }
}

impl AccessApi {
    async fn add_user(
        &self,
        request: Request<v1::AddUserRequest>,
    ) -> Result<Response<AddUserResponse>, Status> {
        let v1::AddUserRequest { name, valid_ms } = request.get_ref();
        let token = new_token();
        let user = user(name, &token, *valid_ms);
        Ok(respond(self.add(&Rights::of(&request)?, user, token).await))
    }

    async fn rotate_token(
        &self,
        request: Request<v1::RotateTokenRequest>,
    ) -> Result<Response<AddUserResponse>, Status> {
        let rotate = request.get_ref();
        let token = new_token();
        let user = User {
            overlap_until_ms: qute_raft::wall_ms().saturating_add(rotate.overlap_ms),
            ..user(&rotate.name, &token, rotate.valid_ms)
        };
        Ok(respond(self.add(&Rights::of(&request)?, user, token).await))
    }

    async fn import_user(
        &self,
        request: Request<UserInfo>,
    ) -> Result<Response<AddUserResponse>, Status> {
        let imported = request.get_ref();
        let user = User {
            name: imported.name.clone(),
            token_hash: imported.token_hash.clone(),
            expires_ms: imported.expires_ms,
            ..User::default()
        };
        Ok(respond(
            self.add(&Rights::of(&request)?, user, String::new()).await,
        ))
    }

    async fn remove_user(
        &self,
        request: Request<v1::RemoveUserRequest>,
    ) -> Result<Response<RemoveUserResponse>, Status> {
        Rights::of(&request)?.name_object(|| format!("user:{}", request.get_ref().name));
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
        Rights::of(&request)?.name_object(|| objects::rules(request.get_ref()));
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
        Rights::of(&request)?.name_object(|| objects::quota(request.get_ref()));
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
        request: Request<v1::DescribeAccessRequest>,
    ) -> Result<Response<v1::DescribeAccessResponse>, Status> {
        let (view, now_ms) = (self.0.view(), qute_raft::wall_ms());
        let shows_hashes = Rights::of(&request)?.allow(v1::Operation::Alter, Resource::Cluster);
        let users = view.access.users.iter().map(|(name, user)| UserInfo {
            name: name.clone(),
            expires_ms: user.expires_ms,
            token_hash: match shows_hashes {
                true => user.token_hash.to_vec().into(),
                false => Default::default(),
            },
            overlap_until_ms: user
                .former_tokens
                .first()
                .map(|(_, end_ms)| *end_ms)
                .filter(|it| *it > now_ms)
                .unwrap_or(0),
        });
        let mut rules = view.access.rules.clone();
        rules.retain(|it| {
            request.get_ref().with_copy_rules || it.operation() != v1::Operation::Copy
        });
        Ok(Response::new(v1::DescribeAccessResponse {
            users: users.collect(),
            rules,
            quotas: view.access.quotas.values().cloned().collect(),
        }))
    }
}
