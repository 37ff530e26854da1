//! The calls about the entries of a group. Whoever may join a group may write them, and whoever may see its members may read them.

use qute_proto::access::Resource;
use qute_proto::group_state::entry_list::HEADER_BYTES_MAX;
use qute_proto::v1::{self, ErrorCode, Operation};
use tonic::{Request, Response, Status};

use super::{GroupsApi, Inner};
use crate::api::outcome::respond;
use crate::api::rights::Rights;
use crate::cluster::metadata::features;

const RESERVATION_MS_MAX: u32 = 60 * 60 * 1000;

impl GroupsApi {
    pub(super) async fn read_entries(
        &self,
        request: Request<v1::ReadEntriesRequest>,
    ) -> Result<Response<v1::ReadEntriesResponse>, Status> {
        let rights = Rights::of(&request)?;
        let (entries, error) = match self
            .inner
            .read_entries(&rights, &request.get_ref().group)
            .await
        {
            Ok(entries) => (entries, None),
            Err(error) => (None, Some(error)),
        };
        Ok(respond(v1::ReadEntriesResponse { entries, error }))
    }

    pub(super) async fn write_entries(
        &self,
        request: Request<v1::WriteEntriesRequest>,
    ) -> Result<Response<v1::WriteEntriesResponse>, Status> {
        let rights = Rights::of(&request)?;
        let result = self
            .inner
            .write_entries(&rights, request.into_inner())
            .await;
        Ok(respond(v1::WriteEntriesResponse {
            is_stored: matches!(result, Ok(true)),
            error: result.err(),
        }))
    }
}

impl Inner {
    async fn read_entries(
        &self,
        rights: &Rights,
        name: &str,
    ) -> Result<Option<v1::GroupEntries>, v1::Error> {
        rights.check(Operation::Describe, Resource::Group(name))?;
        let coordinator = self.confirmed_of(name).await?;
        let now_ms = coordinator.now_ms();
        let stored = coordinator.read(|groups| groups.get(name)?.entries(now_ms));
        // An old view hides nothing that is stored, so groups need not wait for a quorum of `__cluster`.
        let has_level = self.cluster.view().feature_level >= features::GROUP_ENTRIES;
        Ok(stored.or_else(|| has_level.then(v1::GroupEntries::default)))
    }

    async fn write_entries(
        &self,
        rights: &Rights,
        mut request: v1::WriteEntriesRequest,
    ) -> Result<bool, v1::Error> {
        rights.check(Operation::Read, Resource::Group(&request.group))?;
        if request.header.len() > HEADER_BYTES_MAX {
            let text = format!(
                "the header of the entries has {} bytes, and {HEADER_BYTES_MAX} are allowed",
                request.header.len()
            );
            return Err(v1::Error::new(ErrorCode::InvalidArgument, text));
        }
        request.reservation_ms = request.reservation_ms.min(RESERVATION_MS_MAX);
        let metadata = self.cluster.metadata();
        metadata
            .require_level(features::GROUP_ENTRIES, "writing entries")
            .await?;
        let coordinator = self.coordinator_of(&request.group, |_| true).await?;
        let user = if rights.allow_everything() {
            ""
        } else {
            rights.name()
        };
        coordinator.write_entries(request, user).await
    }
}
