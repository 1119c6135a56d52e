//! Lists and watches the live nodes of the cluster.

use std::sync::Arc;

use futures::Stream;
use tokio::sync::watch;
use tonic::Status;

use super::proto::{ListMembersResponse, Member, MemberChange, MemberEvent};
use super::service::Service;
use super::watch::{Change, Entries, watch};
use waystation_cluster::view::{self, View};

impl Service {
    /// Returns the live nodes, sorted by id.
    pub(super) fn members(&self) -> Vec<Member> {
        members_by_id(&self.parts.membership.view()).into_values().collect()
    }

    /// Returns the live nodes, and those that are absent on purpose.
    pub(super) fn member_list(&self) -> ListMembersResponse {
        // The view follows gossip, so it is read first: a node that it lacks is already known to have drained.
        let members = self.members();
        let drained_nodes = self.parts.membership.drained_nodes();
        ListMembersResponse { members, drained_nodes, dismissed_nodes: self.parts.dismissals.dismissed() }
    }

    /// Streams the live nodes, then each change.
    pub(super) fn member_events(&self) -> impl Stream<Item = Result<MemberEvent, Status>> + Send + 'static {
        let read = |views: &mut watch::Receiver<Arc<View>>| members_by_id(&views.borrow_and_update());
        watch(self.parts.membership.watch(), read, event)
    }
}

fn event(change: Change, member: Member) -> MemberEvent {
    let change = match change {
        Change::Present => MemberChange::Present,
        Change::Added => MemberChange::Joined,
        Change::Changed => MemberChange::Changed,
        Change::Removed => MemberChange::Left,
    };
    MemberEvent { change: change.into(), member: Some(member) }
}

fn members_by_id(view: &View) -> Entries<Member> {
    let message = |member: &view::Member| Member {
        node_id: member.run.node.to_string(),
        generation: member.run.generation.0,
        region: member.info.region.to_string(),
        version: member.info.version.clone(),
        grpc: member.info.grpc.clone(),
        gossip: member.gossip.to_string(),
        draining: member.info.draining,
        is_self: member.run.node == view.me.node,
    };
    view.members.values().map(|member| (member.run.node.to_string(), message(member))).collect()
}
