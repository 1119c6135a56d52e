//! Implements all calls of `waystation.admin.v1`: counts and logs each call, and delegates the work to the other files
//! here.

use std::sync::{Arc, Weak};

use futures::future::BoxFuture;
use futures::{Stream, StreamExt};
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use super::auth::Caller;
use super::client::{Client, hash_of};
use super::proto::admin_server::Admin;
use super::proto::purge_mailbox_request::Mailbox as Purged;
use super::proto::{
    AddPeerRequest, AddPeerResponse, BackupProgress, BackupRequest, BlockRequest, BlockResponse, ClusterStatusRequest,
    ClusterStatusResponse, CompactRequest, CompactResponse, DescribeNodeRequest, DescribeNodeResponse,
    DisconnectSessionRequest, DisconnectSessionResponse, DismissNodeRequest, DismissNodeResponse, DrainRequest,
    DrainResponse, DrainStatusRequest, DrainStatusResponse, EndAllocationsRequest, EndAllocationsResponse,
    EraseRequest, EraseResponse, GetConfigRequest, GetConfigResponse, GetLogFilterRequest, ListAllocationsRequest,
    ListAllocationsResponse, ListBackupsRequest, ListBackupsResponse, ListBlocksRequest, ListBlocksResponse,
    ListCertificatesRequest, ListCertificatesResponse, ListConflictsRequest, ListConflictsResponse,
    ListMailboxesRequest, ListMailboxesResponse, ListMembersRequest, ListMembersResponse, ListMetricsRequest,
    ListMetricsResponse, ListPeersRequest, ListPeersResponse, ListProblemsRequest, ListProblemsResponse,
    ListSendersRequest, ListSendersResponse, ListSessionsRequest, ListSessionsResponse, ListTasksRequest,
    ListTasksResponse, LogFilter, MemberEvent, NodeStatusRequest, NodeStatusResponse, OffloadNowRequest,
    OffloadProgress, PeerEvent, PurgeMailboxRequest, PurgeMailboxResponse, PurgeSenderProgress, PurgeSenderRequest,
    ReleaseNameRequest, ReleaseNameResponse, ReloadConfigRequest, ReloadConfigResponse, RemovePeerRequest,
    RemovePeerResponse, RenewCertificateRequest, RenewCertificateResponse, SetLogFilterRequest, UnblockRequest,
    UnblockResponse, UndrainRequest, UndrainResponse, VerifyBackupRequest, VerifyProgress, WatchDrainRequest,
    WatchMembersRequest, WatchPeersRequest,
};
use super::{AdminParts, ResponseStream};
use waystation_runtime::drain_state::DrainOptions;
use waystation_turn::Selector;

/// The gRPC service of the admin port.
pub(super) struct Service {
    pub(super) parts: AdminParts,
    /// Salt for the hashes of names; random in each process.
    pub(super) salt: [u8; 16],
    /// Permit for calls that read or write a whole store: one at a time.
    pub(super) store_permit: Arc<Semaphore>,
    /// The origin of the times that this node gives to others.
    pub(super) started: Instant,
    /// For work that outlives its call.
    pub(super) this: Weak<Self>,
}

impl Service {
    pub(super) fn new(parts: AdminParts) -> Arc<Self> {
        Arc::new_cyclic(|this| Self {
            parts,
            this: this.clone(),
            started: Instant::now(),
            salt: rand::random(),
            store_permit: Arc::new(Semaphore::new(1)),
        })
    }

    fn record_read<T>(&self, call: &'static str, request: &Request<T>) -> Result<(), Status> {
        Caller::record(request.extensions(), &self.parts.metrics, call, None).map(drop)
    }

    fn record_change<T>(&self, call: &'static str, request: &Request<T>, what: &str) -> Result<Caller, Status> {
        Caller::record(request.extensions(), &self.parts.metrics, call, Some(what))
    }

    /// Responds with a stream, which ends when the node stops.
    fn streamed<T: Send + 'static>(
        &self,
        stream: impl Stream<Item = Result<T, Status>> + Send + 'static,
    ) -> Response<ResponseStream<T>> {
        Response::new(Box::pin(stream.take_until(self.parts.supervisor.token().cancelled_owned())))
    }
}

/// Does what `#[async_trait]` does, but boxes each future in an inherent method of the same name.
///
/// The methods of the trait have bounds on their lifetimes, and under such bounds the compiler does not cache its proof
/// that a type is `Send` (rust-lang/rust#157595). [`Service`] reaches nearly every type of the node, so that proof is
/// too slow to repeat for each call.
macro_rules! boxed_calls {
    (#[$doc:meta] impl Admin for Service {
        $(type $stream:ident = $items:ty;)*
        $(async fn $call:ident(&$self:ident, $request:ident: $input:ty $(,)?) -> $output:ty $body:block)*
    }) => {
        impl Service {
            $(fn $call(&$self, $request: $input) -> BoxFuture<'_, $output> {
                Box::pin(async move $body)
            })*
        }

        #[$doc]
        impl Admin for Service {
            $(type $stream = $items;)*
            $(fn $call<'service: 'call, 'call>(&'service self, request: $input) -> BoxFuture<'call, $output> {
                Service::$call(self, request)
            })*
        }
    };
}

boxed_calls!(
    /// The calls of the admin port.
    impl Admin for Service {
        type WatchMembersStream = ResponseStream<MemberEvent>;
        type WatchPeersStream = ResponseStream<PeerEvent>;
        type WatchDrainStream = ResponseStream<DrainStatusResponse>;
        type BackupStream = ResponseStream<BackupProgress>;
        type VerifyBackupStream = ResponseStream<VerifyProgress>;
        type PurgeSenderStream = ResponseStream<PurgeSenderProgress>;
        type OffloadNowStream = ResponseStream<OffloadProgress>;

        async fn node_status(
            &self,
            request: Request<NodeStatusRequest>,
        ) -> Result<Response<NodeStatusResponse>, Status> {
            self.record_read("NodeStatus", &request)?;
            Ok(Response::new(self.node().await))
        }

        async fn cluster_status(
            &self,
            request: Request<ClusterStatusRequest>,
        ) -> Result<Response<ClusterStatusResponse>, Status> {
            self.record_read("ClusterStatus", &request)?;
            Ok(Response::new(self.cluster()))
        }

        async fn list_problems(
            &self,
            request: Request<ListProblemsRequest>,
        ) -> Result<Response<ListProblemsResponse>, Status> {
            self.record_read("ListProblems", &request)?;
            Ok(Response::new(self.problems()))
        }

        async fn dismiss_node(
            &self,
            request: Request<DismissNodeRequest>,
        ) -> Result<Response<DismissNodeResponse>, Status> {
            let node = super::dismiss::parse_id(&request.get_ref().node_id)?;
            self.record_change("DismissNode", &request, node.as_str())?;
            self.dismiss(node).await.map(Response::new)
        }

        async fn list_metrics(
            &self,
            request: Request<ListMetricsRequest>,
        ) -> Result<Response<ListMetricsResponse>, Status> {
            self.record_read("ListMetrics", &request)?;
            Ok(Response::new(self.metrics_of_all(request.get_ref()).await))
        }

        async fn describe_node(
            &self,
            request: Request<DescribeNodeRequest>,
        ) -> Result<Response<DescribeNodeResponse>, Status> {
            self.record_read("DescribeNode", &request)?;
            self.description_of(request.get_ref()).await.map(Response::new)
        }

        async fn list_members(
            &self,
            request: Request<ListMembersRequest>,
        ) -> Result<Response<ListMembersResponse>, Status> {
            self.record_read("ListMembers", &request)?;
            Ok(Response::new(ListMembersResponse { members: self.members() }))
        }

        async fn watch_members(
            &self,
            request: Request<WatchMembersRequest>,
        ) -> Result<Response<ResponseStream<MemberEvent>>, Status> {
            self.record_read("WatchMembers", &request)?;
            Ok(self.streamed(self.member_events()))
        }

        async fn list_peers(&self, request: Request<ListPeersRequest>) -> Result<Response<ListPeersResponse>, Status> {
            self.record_read("ListPeers", &request)?;
            Ok(Response::new(ListPeersResponse { peers: self.clusters()? }))
        }

        async fn list_conflicts(
            &self,
            request: Request<ListConflictsRequest>,
        ) -> Result<Response<ListConflictsResponse>, Status> {
            self.record_read("ListConflicts", &request)?;
            Ok(Response::new(ListConflictsResponse { conflicts: self.conflicts()? }))
        }

        async fn watch_peers(
            &self,
            request: Request<WatchPeersRequest>,
        ) -> Result<Response<ResponseStream<PeerEvent>>, Status> {
            self.record_read("WatchPeers", &request)?;
            Ok(self.streamed(self.cluster_events()?))
        }

        async fn add_peer(&self, request: Request<AddPeerRequest>) -> Result<Response<AddPeerResponse>, Status> {
            let url = super::clusters::parse_url(&request.get_ref().url)?;
            self.record_change("AddPeer", &request, &url.to_string())?;
            self.add(&url)?;
            Ok(Response::new(AddPeerResponse {}))
        }

        async fn remove_peer(
            &self,
            request: Request<RemovePeerRequest>,
        ) -> Result<Response<RemovePeerResponse>, Status> {
            let url = super::clusters::parse_url(&request.get_ref().url)?;
            self.record_change("RemovePeer", &request, &url.to_string())?;
            Ok(Response::new(RemovePeerResponse { offloaded_blobs: self.remove(&url).await? }))
        }

        async fn list_sessions(
            &self,
            request: Request<ListSessionsRequest>,
        ) -> Result<Response<ListSessionsResponse>, Status> {
            self.record_read("ListSessions", &request)?;
            self.sessions(request.get_ref()).map(Response::new)
        }

        async fn disconnect_session(
            &self,
            request: Request<DisconnectSessionRequest>,
        ) -> Result<Response<DisconnectSessionResponse>, Status> {
            let (number, service) = super::sessions::parse_id(&request.get_ref().id)?;
            self.record_change("DisconnectSession", &request, &super::sessions::session_id(service, number))?;
            self.disconnect(service, number, request.get_ref().cut)?;
            Ok(Response::new(DisconnectSessionResponse {}))
        }

        async fn list_allocations(
            &self,
            request: Request<ListAllocationsRequest>,
        ) -> Result<Response<ListAllocationsResponse>, Status> {
            self.record_read("ListAllocations", &request)?;
            self.allocations(request.get_ref()).await.map(Response::new)
        }

        async fn end_allocations(
            &self,
            request: Request<EndAllocationsRequest>,
        ) -> Result<Response<EndAllocationsResponse>, Status> {
            let selector = super::allocations::selector(request.get_ref())?;
            let what = match &selector {
                Selector::User(user) => format!("user {}", self.pseudonym(user)),
                Selector::Blocked => "blocked".to_owned(),
                Selector::Relayed(address) => address.to_string(),
            };
            self.record_change("EndAllocations", &request, &what)?;
            Ok(Response::new(EndAllocationsResponse { ended: self.end_selected(&selector).await? }))
        }

        async fn list_mailboxes(
            &self,
            request: Request<ListMailboxesRequest>,
        ) -> Result<Response<ListMailboxesResponse>, Status> {
            self.record_read("ListMailboxes", &request)?;
            Ok(Response::new(self.mailboxes(request.get_ref()).await))
        }

        async fn purge_mailbox(
            &self,
            request: Request<PurgeMailboxRequest>,
        ) -> Result<Response<PurgeMailboxResponse>, Status> {
            let mailbox = match &request.get_ref().mailbox {
                Some(Purged::RoutingId(id)) => super::sessions::mailbox_named(id)?,
                Some(Purged::Hash(hash)) => super::sessions::mailbox_hashed(hash)?,
                None => return Err(Status::invalid_argument("name a mailbox, by its routing_id or its hash")),
            };
            let hash = hex::encode(mailbox.0);
            self.record_change("PurgeMailbox", &request, &hash)?;
            let purged = self.parts.mailbox.purge_everywhere(mailbox).await;
            let deleted = purged.map_err(|error| Status::aborted(error.to_string()))?;
            Ok(Response::new(PurgeMailboxResponse { deleted, hash }))
        }

        async fn compact(&self, request: Request<CompactRequest>) -> Result<Response<CompactResponse>, Status> {
            self.record_change("Compact", &request, "")?;
            Ok(Response::new(self.compact_all().await))
        }

        async fn list_senders(
            &self,
            request: Request<ListSendersRequest>,
        ) -> Result<Response<ListSendersResponse>, Status> {
            self.record_read("ListSenders", &request)?;
            Ok(Response::new(self.senders_of_all(request.get_ref()).await))
        }

        async fn purge_sender(
            &self,
            request: Request<PurgeSenderRequest>,
        ) -> Result<Response<ResponseStream<PurgeSenderProgress>>, Status> {
            let (sender, dry_run) = (Client::parse(&request.get_ref().sender)?.sender()?, request.get_ref().dry_run);
            if dry_run {
                self.record_read("PurgeSender", &request)?;
            } else {
                self.record_change("PurgeSender", &request, &hex::encode(sender.0))?;
            }
            Ok(self.streamed(self.purge_at_all(sender, dry_run)))
        }

        async fn block(&self, request: Request<BlockRequest>) -> Result<Response<BlockResponse>, Status> {
            let client = Client::parse(&request.get_ref().target)?;
            self.record_change("Block", &request, &hash_of(client.target))?;
            self.add_block(client, request.get_ref().duration_secs).await.map(Response::new)
        }

        async fn unblock(&self, request: Request<UnblockRequest>) -> Result<Response<UnblockResponse>, Status> {
            let client = Client::parse(&request.get_ref().target)?;
            self.record_change("Unblock", &request, &hash_of(client.target))?;
            Ok(Response::new(UnblockResponse { failures: self.lift_block(client.target).await? }))
        }

        async fn list_blocks(
            &self,
            request: Request<ListBlocksRequest>,
        ) -> Result<Response<ListBlocksResponse>, Status> {
            self.record_read("ListBlocks", &request)?;
            Ok(Response::new(ListBlocksResponse { blocks: self.blocks(request.get_ref().reveal_ids) }))
        }

        async fn erase(&self, request: Request<EraseRequest>) -> Result<Response<EraseResponse>, Status> {
            self.record_change("Erase", &request, &self.pseudonym(&request.get_ref().id))?;
            self.erase_user(&request.get_ref().id).await.map(Response::new)
        }

        async fn release_name(
            &self,
            request: Request<ReleaseNameRequest>,
        ) -> Result<Response<ReleaseNameResponse>, Status> {
            self.record_change("ReleaseName", &request, &self.pseudonym(&request.get_ref().name))?;
            self.release(request.get_ref()).await.map(Response::new)
        }

        async fn drain(&self, request: Request<DrainRequest>) -> Result<Response<DrainResponse>, Status> {
            let timeout = self.drain_timeout(request.get_ref());
            let options = DrainOptions { evacuate: request.get_ref().evacuate, stay: request.get_ref().stay };
            let evacuates = if options.evacuate { ", and empties the node" } else { "" };
            let stays = if options.stay { ", which stays up" } else { "" };
            let what = format!("within {} s{evacuates}{stays}", timeout.as_secs());
            let caller = self.record_change("Drain", &request, &what)?;
            Ok(Response::new(DrainResponse { status: Some(self.begin_drain(&caller, timeout, options)?) }))
        }

        async fn undrain(&self, request: Request<UndrainRequest>) -> Result<Response<UndrainResponse>, Status> {
            self.record_change("Undrain", &request, "")?;
            Ok(Response::new(UndrainResponse { status: Some(self.undo_drain().await?) }))
        }

        async fn drain_status(
            &self,
            request: Request<DrainStatusRequest>,
        ) -> Result<Response<DrainStatusResponse>, Status> {
            self.record_read("DrainStatus", &request)?;
            Ok(Response::new(self.drain_progress()))
        }

        async fn watch_drain(
            &self,
            request: Request<WatchDrainRequest>,
        ) -> Result<Response<ResponseStream<DrainStatusResponse>>, Status> {
            self.record_read("WatchDrain", &request)?;
            Ok(Response::new(self.drain_changes().boxed()))
        }

        async fn list_tasks(&self, request: Request<ListTasksRequest>) -> Result<Response<ListTasksResponse>, Status> {
            self.record_read("ListTasks", &request)?;
            Ok(Response::new(ListTasksResponse { tasks: self.tasks() }))
        }

        async fn get_log_filter(&self, request: Request<GetLogFilterRequest>) -> Result<Response<LogFilter>, Status> {
            self.record_read("GetLogFilter", &request)?;
            self.log_filter().map(Response::new)
        }

        async fn set_log_filter(&self, request: Request<SetLogFilterRequest>) -> Result<Response<LogFilter>, Status> {
            let filter = super::settings::check_filter(&request.get_ref().filter)?;
            self.record_change("SetLogFilter", &request, filter)?;
            self.set_filter(filter)?;
            // Logged again as a warning, because the old filter may have suppressed the first line.
            tracing::warn!(filter, "log filter changed");
            self.log_filter().map(Response::new)
        }

        async fn get_config(&self, request: Request<GetConfigRequest>) -> Result<Response<GetConfigResponse>, Status> {
            self.record_read("GetConfig", &request)?;
            Ok(Response::new(GetConfigResponse { settings: self.settings() }))
        }

        async fn reload_config(
            &self,
            request: Request<ReloadConfigRequest>,
        ) -> Result<Response<ReloadConfigResponse>, Status> {
            self.record_change("ReloadConfig", &request, "")?;
            Ok(Response::new(self.reload_all().await))
        }

        async fn list_backups(
            &self,
            request: Request<ListBackupsRequest>,
        ) -> Result<Response<ListBackupsResponse>, Status> {
            self.record_read("ListBackups", &request)?;
            Ok(Response::new(ListBackupsResponse { backups: self.backups().await? }))
        }

        async fn backup(
            &self,
            request: Request<BackupRequest>,
        ) -> Result<Response<ResponseStream<BackupProgress>>, Status> {
            let name = super::backups::check_name(&request.get_ref().name)?;
            self.record_change("Backup", &request, name)?;
            let progress = self.back_up(name)?;
            Ok(self.streamed(progress))
        }

        async fn verify_backup(
            &self,
            request: Request<VerifyBackupRequest>,
        ) -> Result<Response<ResponseStream<VerifyProgress>>, Status> {
            let name = super::backups::check_name(&request.get_ref().name)?;
            self.record_read("VerifyBackup", &request)?;
            let progress = self.verify(name)?;
            Ok(self.streamed(progress))
        }

        async fn offload_now(
            &self,
            request: Request<OffloadNowRequest>,
        ) -> Result<Response<ResponseStream<OffloadProgress>>, Status> {
            let down_to = self.offload_goal(request.get_ref())?;
            if request.get_ref().dry_run {
                self.record_read("OffloadNow", &request)?;
            } else {
                self.record_change("OffloadNow", &request, &format!("down to {down_to}"))?;
            }
            Ok(self.streamed(self.offload(down_to, request.get_ref().dry_run)))
        }

        async fn list_certificates(
            &self,
            request: Request<ListCertificatesRequest>,
        ) -> Result<Response<ListCertificatesResponse>, Status> {
            self.record_read("ListCertificates", &request)?;
            Ok(Response::new(ListCertificatesResponse { certificates: self.certificates() }))
        }

        async fn renew_certificate(
            &self,
            request: Request<RenewCertificateRequest>,
        ) -> Result<Response<RenewCertificateResponse>, Status> {
            let name = &request.get_ref().name;
            self.record_change("RenewCertificate", &request, name)?;
            Ok(Response::new(RenewCertificateResponse { certificate: Some(self.renew(name).await?) }))
        }
    }
);
