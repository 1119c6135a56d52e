//! Lists all calls of `waystation.admin.v1` with their roles, and delegates the work to the other files here.

use std::sync::{Arc, Weak};

use futures::future::BoxFuture;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use super::auth::Caller;
use super::backups::check_name;
use super::client::{Client, describe_inspected, describe_user, hash_of};
use super::clusters::parse_url;
use super::gate::Role::{self, Operator, Reader};
use super::gate::{MAX_RECORDED_CALLS, OnHangUp};
use super::idle::Connections;
use super::proto::*;
use super::settings::check_filter;
use super::{AdminParts, ResponseStream, allocations, dismiss, sessions};

/// The gRPC service of the admin port.
pub(super) struct Service {
    pub(super) parts: AdminParts,
    /// Salt for the hashes of names; random in each process.
    pub(super) salt: [u8; 16],
    /// The end of all session ids and page tokens; random in each process, so that no other accepts them.
    pub(super) suffix: String,
    /// Permit for calls that read or write a whole store: one at a time.
    pub(super) store_permit: Arc<Semaphore>,
    pub(super) recorded_calls: Arc<Semaphore>,
    pub(super) connections: Arc<Connections>,
    /// The origin of the times that this node gives to others.
    pub(super) started: Instant,
    /// For work that outlives its call.
    pub(super) this: Weak<Self>,
}

impl Service {
    pub(super) fn new(parts: AdminParts, connections: Arc<Connections>) -> Arc<Self> {
        Arc::new_cyclic(|this| Self {
            parts,
            connections,
            this: this.clone(),
            started: Instant::now(),
            salt: rand::random(),
            suffix: format!("-{:08x}", rand::random::<u32>()),
            store_permit: Arc::new(Semaphore::new(1)),
            recorded_calls: Arc::new(Semaphore::new(MAX_RECORDED_CALLS)),
        })
    }

    fn client_hash(&self, text: &str) -> Result<String, Status> {
        Client::parse(text).map(|client| hash_of(client.target, self.parts.cluster.addresses()))
    }

    fn unpack<T>(&self, request: Request<T>) -> Result<(Arc<Self>, Caller, T), Status> {
        let known = self.this.upgrade().zip(request.extensions().get().cloned());
        let (this, caller) = known.ok_or_else(|| Status::internal("the call was not authenticated"))?;
        Ok((this, caller, request.into_inner()))
    }
}

/// The role for a change of what a request names. An invalid name is not recorded, because it may be anything.
fn change(what: Result<impl ToString, Status>) -> Role {
    Operator(what.map(|what| what.to_string()).unwrap_or_default())
}

fn list(reveals_ids: bool) -> Role {
    if reveals_ids { Operator("reveal ids".to_owned()) } else { Reader }
}

/// Implements the service so that no call compiles without a [`Role`], and none runs before the gate has checked it.
///
/// After its role, a call may name the field of its response with the nodes that have failed. A stream has its
/// [`OnHangUp`] there, and a function that recognises its last message.
///
/// Each future is boxed in a function outside the trait. The methods of the trait have bounds on their lifetimes, and
/// under such bounds the compiler does not cache its proof that a type is `Send` (rust-lang/rust#157595). [`Service`]
/// reaches nearly every type of the node, so that proof is too slow to repeat for each call.
macro_rules! calls {
    (|$this:ident, $caller:ident, $request:ident|
        $(#[$name:ident, $role:expr $(, $failures:ident)?] async fn $call:ident($input:ty) -> $output:ty $body:block)*
        streams:
        $(#[$s_name:ident, $s_role:expr, $on_hang_up:ident, $last:expr]
        fn $s_call:ident($s_input:ty) -> $stream:ident<$item:ty> { $s_body:expr })*
    ) => {
        #[allow(unused_variables, reason = "most requests are empty")]
        impl admin_server::Admin for Service {
            $(fn $call<'a: 'b, 'b>(&'a self, request: Request<$input>) -> Reply<'b, $output> {
                fn call(service: &Service, request: Request<$input>) -> Reply<'_, $output> {
                    Box::pin(async move {
                        let ($this, $caller, $request) = service.unpack(request)?;
                        let record = service.admit(stringify!($name), &$caller, $role)?;
                        let is_complete = |response: &$output| true $(&& response.$failures.is_empty())?;
                        service.respond(record, Box::pin(async move $body), is_complete).await.map(Response::new)
                    })
                }
                call(self, request)
            })*

            $(type $stream = ResponseStream<$item>;
            fn $s_call<'a: 'b, 'b>(&'a self, request: Request<$s_input>) -> Reply<'b, ResponseStream<$item>> {
                Box::pin(std::future::ready(self.unpack(request).and_then(|($this, $caller, $request)| {
                    let call = (stringify!($s_name), &$caller, self.admit(stringify!($s_name), &$caller, $s_role)?);
                    self.stream::<$item>(call, || Ok(Box::pin($s_body)), OnHangUp::$on_hang_up, $last)
                }).map(Response::new)))
            })*
        }
    };
}

type Reply<'a, T> = BoxFuture<'a, Result<Response<T>, Status>>;

calls! { |this, caller, request|
    #[NodeStatus, Reader]
    async fn node_status(NodeStatusRequest) -> NodeStatusResponse { Ok(this.node().await) }

    #[ClusterStatus, Reader]
    async fn cluster_status(ClusterStatusRequest) -> ClusterStatusResponse { Ok(this.cluster()) }

    #[ListProblems, Reader]
    async fn list_problems(ListProblemsRequest) -> ListProblemsResponse { Ok(this.problems()) }

    #[DismissNode, change(dismiss::Subject::parse(&request.node_id))]
    async fn dismiss_node(DismissNodeRequest) -> DismissNodeResponse {
        this.dismiss(dismiss::Subject::parse(&request.node_id)?).await
    }

    #[ListMetrics, Reader]
    async fn list_metrics(ListMetricsRequest) -> ListMetricsResponse { Ok(this.metrics_of_all(&request).await) }

    #[DescribeNode, Reader]
    async fn describe_node(DescribeNodeRequest) -> DescribeNodeResponse { this.description_of(&request).await }

    #[ListMembers, Reader]
    async fn list_members(ListMembersRequest) -> ListMembersResponse { Ok(this.member_list()) }

    #[ListPeers, Reader]
    async fn list_peers(ListPeersRequest) -> ListPeersResponse { Ok(ListPeersResponse { peers: this.clusters()? }) }

    #[ListConflicts, list(true)]
    async fn list_conflicts(ListConflictsRequest) -> ListConflictsResponse {
        Ok(ListConflictsResponse { conflicts: this.conflicts()? })
    }

    #[AddPeer, change(parse_url(&request.url))]
    async fn add_peer(AddPeerRequest) -> AddPeerResponse {
        this.add(&parse_url(&request.url)?).map(|()| AddPeerResponse {})
    }

    #[RemovePeer, change(parse_url(&request.url))]
    async fn remove_peer(RemovePeerRequest) -> RemovePeerResponse {
        Ok(RemovePeerResponse { offloaded_blobs: this.remove(&parse_url(&request.url)?).await? })
    }

    #[ListSessions, list(request.reveal_ids)]
    async fn list_sessions(ListSessionsRequest) -> ListSessionsResponse { this.sessions(&request) }

    #[DisconnectSession, change(this.describe_session(&request.id))]
    async fn disconnect_session(DisconnectSessionRequest) -> DisconnectSessionResponse {
        this.disconnect(&request.id, request.cut).map(|()| DisconnectSessionResponse {})
    }

    #[ListAllocations, list(request.reveal_ids)]
    async fn list_allocations(ListAllocationsRequest) -> ListAllocationsResponse { this.allocations(&request).await }

    #[EndAllocations, change(allocations::selector(&request).map(allocations::describe))]
    async fn end_allocations(EndAllocationsRequest) -> EndAllocationsResponse {
        Ok(EndAllocationsResponse { ended: this.end_selected(&allocations::selector(&request)?).await? })
    }

    #[ListMailboxes, Reader]
    async fn list_mailboxes(ListMailboxesRequest) -> ListMailboxesResponse { Ok(this.mailboxes(&request).await) }

    #[Inspect, Operator(describe_inspected(&request.id, &request.from)), failures]
    async fn inspect(InspectRequest) -> InspectResponse { this.inspect_user(&request).await }

    #[PurgeMailbox, change(sessions::mailbox(&request).map(|(_, what)| what)), failures]
    async fn purge_mailbox(PurgeMailboxRequest) -> PurgeMailboxResponse { this.empty_mailbox(&request).await }

    #[Compact, Operator(String::new()), failures]
    async fn compact(CompactRequest) -> CompactResponse { Ok(this.compact_all().await) }

    #[ListSenders, list(request.reveal_ids), failures]
    async fn list_senders(ListSendersRequest) -> ListSendersResponse { Ok(this.senders_of_all(&request).await) }

    #[Block, change(this.client_hash(&request.target)), failures]
    async fn block(BlockRequest) -> BlockResponse {
        this.add_block(Client::parse(&request.target)?, request.duration_secs, caller).await
    }

    #[Unblock, change(this.client_hash(&request.target)), failures]
    async fn unblock(UnblockRequest) -> UnblockResponse {
        Ok(UnblockResponse { failures: this.lift_block(&Client::parse(&request.target)?).await? })
    }

    #[ListBlocks, list(request.reveal_ids)]
    async fn list_blocks(ListBlocksRequest) -> ListBlocksResponse {
        Ok(ListBlocksResponse { blocks: this.blocks(request.reveal_ids) })
    }

    #[Erase, Operator(describe_user(&request.id)), failures]
    async fn erase(EraseRequest) -> EraseResponse { this.erase_user(&request.id).await }

    #[ReleaseName, Operator(describe_user(&request.name)), failures]
    async fn release_name(ReleaseNameRequest) -> ReleaseNameResponse { this.release(&request).await }

    #[Drain, Operator(this.describe_drain(&request))]
    async fn drain(DrainRequest) -> DrainResponse {
        Ok(DrainResponse { status: Some(this.begin_drain(&caller, &request)?) })
    }

    #[Undrain, Operator(String::new())]
    async fn undrain(UndrainRequest) -> UndrainResponse {
        Ok(UndrainResponse { status: Some(this.undo_drain().await?) })
    }

    #[DrainStatus, Reader]
    async fn drain_status(DrainStatusRequest) -> DrainStatusResponse { Ok(this.drain_progress()) }

    #[ListTasks, Reader]
    async fn list_tasks(ListTasksRequest) -> ListTasksResponse { Ok(ListTasksResponse { tasks: this.tasks() }) }

    #[GetLogFilter, Reader]
    async fn get_log_filter(GetLogFilterRequest) -> LogFilter { this.log_filter() }

    #[SetLogFilter, change(check_filter(&request.filter))]
    async fn set_log_filter(SetLogFilterRequest) -> LogFilter {
        this.set_filter(check_filter(&request.filter)?)?;
        this.log_filter()
    }

    #[GetConfig, Reader]
    async fn get_config(GetConfigRequest) -> GetConfigResponse { Ok(GetConfigResponse { settings: this.settings() }) }

    #[ReloadConfig, Operator(String::new()), failures]
    async fn reload_config(ReloadConfigRequest) -> ReloadConfigResponse { Ok(this.reload_all().await) }

    #[ListBackups, Reader]
    async fn list_backups(ListBackupsRequest) -> ListBackupsResponse {
        Ok(ListBackupsResponse { backups: this.backups().await? })
    }

    #[DeleteBackup, change(check_name(&request.name))]
    async fn delete_backup(DeleteBackupRequest) -> DeleteBackupResponse {
        this.remove_backup(check_name(&request.name)?).await.map(|()| DeleteBackupResponse {})
    }

    #[ListCertificates, Reader]
    async fn list_certificates(ListCertificatesRequest) -> ListCertificatesResponse {
        Ok(ListCertificatesResponse { certificates: this.certificates() })
    }

    #[RenewCertificate, Operator(request.name.clone())]
    async fn renew_certificate(RenewCertificateRequest) -> RenewCertificateResponse {
        Ok(RenewCertificateResponse { certificate: Some(this.renew(&request.name).await?) })
    }

    streams:

    #[WatchMembers, Reader, Ends, |_| None]
    fn watch_members(WatchMembersRequest) -> WatchMembersStream<MemberEvent> { this.member_events() }

    #[WatchPeers, Reader, Ends, |_| None]
    fn watch_peers(WatchPeersRequest) -> WatchPeersStream<PeerEvent> { this.cluster_events()? }

    #[WatchDrain, Reader, Ends, |status| (status.phase() == Phase::Left).then_some(true)]
    fn watch_drain(WatchDrainRequest) -> WatchDrainStream<DrainStatusResponse> { this.drain_changes() }

    #[PurgeSender,
      change(this.client_hash(&request.sender).map(|hash| hash + if request.dry_run { ", dry run" } else { "" })),
      Continues, |progress| progress.done.then_some(progress.failures.is_empty())]
    fn purge_sender(PurgeSenderRequest) -> PurgeSenderStream<PurgeSenderProgress> {
        this.purge_at_all(Client::parse(&request.sender)?.sender()?, request.dry_run)
    }

    #[OffloadNow,
      if request.dry_run { Reader } else { change(this.offload_goal(&request).map(|goal| format!("down to {goal}"))) },
      Continues, |progress| progress.done.then_some(progress.bytes_left == 0)]
    fn offload_now(OffloadNowRequest) -> OffloadNowStream<OffloadProgress> {
        this.offload(this.offload_goal(&request)?, request.dry_run)
    }

    #[Backup, change(check_name(&request.name)), Continues, |progress| progress.done.as_ref().map(|_| true)]
    fn backup(BackupRequest) -> BackupStream<BackupProgress> { this.back_up(check_name(&request.name)?)? }

    #[StreamBackup, change(request.name.as_deref().map_or(Ok("-"), check_name)), Ends, |it| it.done.then_some(true)]
    fn stream_backup(StreamBackupRequest) -> StreamBackupStream<ArchiveChunk> {
        this.archive(request.name.as_deref().map(check_name).transpose()?)?
    }

    #[VerifyBackup, Reader, Ends, |progress| progress.report.as_ref().map(|_| true)]
    fn verify_backup(VerifyBackupRequest) -> VerifyBackupStream<VerifyProgress> {
        this.verify(check_name(&request.name)?)?
    }
}
