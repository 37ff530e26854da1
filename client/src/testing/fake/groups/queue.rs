//! Queues of the fake. Their state is that of real coordinators.

use qute_proto::ids::MemberId;
use qute_proto::queue::{Demand, Departure, UNFINISHED_MAX};

use super::*;

/// As long as a coordinator waits, and as often as it looks for what is due.
const WAIT_MAX: Duration = Duration::from_secs(3);
const TICK: Duration = Duration::from_millis(100);

impl Endpoint {
    pub(super) async fn lend(
        &self,
        request: &v1::ExchangeRequest,
    ) -> Result<Response<v1::ExchangeResponse>, Status> {
        let refused = |error| v1::ExchangeResponse {
            error: Some(error),
            ..Default::default()
        };
        let done = |state: &mut State| {
            if request.member_id.is_empty() {
                return v1::ExchangeResponse::default();
            }
            let partition = state.groups_partition(&request.group);
            let coordinator_epoch = state.groups_topic()[partition].leader.1;
            let group = state.groups.groups.get_mut(&request.group);
            match group.and_then(|group| group.exchange(request)) {
                Some(response) => v1::ExchangeResponse {
                    coordinator_epoch,
                    ..response
                },
                None => refused(error(ErrorCode::UnknownMember)),
            }
        };
        self.group_call(&request.group, refused, done).await
    }

    pub(super) async fn wait_for_work(&self, request: &v1::ExchangeRequest) {
        let (mut changes, deadline) = (self.fake.changes(), env::deadline(WAIT_MAX));
        let has_work = || {
            let state = self.fake.state.lock();
            let group = state.groups.groups.get(&request.group);
            group
                .and_then(|group| group.has_work(request))
                .unwrap_or(true)
        };
        while !has_work() && env::now() < deadline {
            let _ = tokio::time::timeout(TICK, changes.changed()).await;
        }
    }
}

impl Group {
    pub(super) fn check_kind(&mut self, join: &v1::Join) -> Result<(), v1::Error> {
        if join.queue && self.members.is_empty() {
            self.queue.get_or_insert_default();
        }
        if self.queue.is_some() == join.queue {
            return Ok(());
        }
        Err(v1::Error::new(
            ErrorCode::InvalidArgument,
            "a queue and an ordinary group cannot share a name",
        ))
    }

    pub(super) fn free_loans(&mut self, id: &[u8], how: Departure) {
        if let Some((queue, member)) = self.queue.as_mut().zip(MemberId::from_wire(id)) {
            self.index += 1;
            queue.free(member, how, self.index);
        }
    }

    /// `None`: there is no such member.
    fn demand(
        &self,
        request: &v1::ExchangeRequest,
    ) -> Option<(MemberId, Demand<impl Fn(TopicId) -> bool + use<>>)> {
        let member = self
            .member(&request.member_id)
            .filter(|it| it.join.member_epoch == request.member_epoch)?;
        let (id, topics) = (
            MemberId::from_wire(&request.member_id)?,
            member.join.topics.clone(),
        );
        let reads = move |topic: TopicId| topics.iter().any(|it| it.topic_id == topic.to_wire());
        Some((
            id,
            Demand::new(id, request, reads, env::unix_ms(), UNFINISHED_MAX),
        ))
    }

    fn has_work(&self, request: &v1::ExchangeRequest) -> Option<bool> {
        let ((member, demand), queue) = (self.demand(request)?, self.queue.as_ref()?);
        let has_unseen = queue
            .response(member, 0)
            .loans
            .iter()
            .any(|it| it.grant > request.revision);
        Some(has_unseen || queue.would_lend(&demand, std::iter::empty()))
    }

    fn exchange(&mut self, request: &v1::ExchangeRequest) -> Option<v1::ExchangeResponse> {
        let ((member, demand), queue) = (self.demand(request)?, self.queue.as_mut()?);
        let start_of = |end: &v1::PartitionEnd| {
            let slot = self.slots.get(&(end.topic_id.clone(), end.partition))?;
            slot.committed
                .as_ref()
                .filter(|_| slot.claim_epoch == end.claim_epoch)
                .map(|it| it.offset)
        };
        self.index += 1;
        for (id, offset) in queue.exchange(request, &demand, start_of, self.index) {
            let slot = self.slots.get_mut(&(id.topic.to_wire(), id.partition))?;
            slot.committed.as_mut()?.offset = offset;
        }
        Some(queue.response(member, env::unix_ms()))
    }
}
