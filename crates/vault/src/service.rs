//! `VaultService`: creates and starts the parts of the service, and passes them the frames of other nodes.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use waystation_cluster::proto::{Done, frame::Body, reply};
use waystation_cluster::remote::Remote;
use waystation_cluster::view::View;
use waystation_cluster::{Cluster, FrameHandler, convert};
use waystation_config::Config;
use waystation_domain::ids::{NodeRun, RequestId};
use waystation_domain::principal::Kind;
use waystation_observe::metrics::Metrics;
use waystation_platform::time;
use waystation_runtime::budget::Budget;
use waystation_runtime::supervisor::Supervisor;
use waystation_security::admission::Admission;
use waystation_wire::dcp::frame;
use waystation_wire::dcp::registration::RegistrationError;

use super::answers::Answers;
use super::context::ServiceContext;
use super::flow_control::FlowControl;
use super::frames;
use super::pairing::{Pairing, Push, PushService};
use super::polling::Polling;
use super::session_mode::{Role, SessionMessage, SessionMode};
use super::state::VaultState;
use super::tickets::Tickets;
use super::vaults::Vaults;

/// The interval of the upkeep.
const TICK: Duration = Duration::from_secs(1);

/// Ticks between two removals of idle vaults.
const IDLE_TICKS: u32 = 15;

/// The vault service of one node; clones share it.
#[derive(Clone)]
pub struct VaultService {
    pub(super) parts: Arc<Parts>,
}

pub(super) struct Parts {
    pub context: Arc<ServiceContext>,
    pub vaults: Arc<Vaults>,
    pub answers: Arc<Answers>,
    pub flow_control: Arc<FlowControl>,
    pub polling: Arc<Polling>,
    pub session_mode: Arc<SessionMode>,
    pub pairing: Pairing,
    /// Number of open vault sockets, registered or not.
    pub vault_sockets: AtomicUsize,
}

impl VaultService {
    /// Creates a service without vaults. [`VaultService::start`] starts its upkeep.
    #[must_use]
    pub fn new(
        config: &Config,
        cluster: Cluster,
        admission: Arc<Admission>,
        budget: Budget,
        metrics: Arc<Metrics>,
        supervisor: Supervisor,
    ) -> Self {
        let context = Arc::new(ServiceContext::new(config, cluster, admission, metrics, supervisor));
        let vaults = Vaults::new(&context);
        let parts = Parts {
            session_mode: SessionMode::new(&context),
            pairing: Pairing::new(Arc::new(context.cluster.clone()), Arc::new(vaults.clone())),
            answers: Answers::new(&vaults),
            flow_control: FlowControl::new(&vaults, budget),
            polling: Polling::new(&vaults),
            context,
            vaults,
            vault_sockets: AtomicUsize::new(0),
        };
        Self { parts: Arc::new(parts) }
    }

    /// Starts the upkeep, which runs until the node stops. With a configured push service, requests trigger push
    /// notifications to the vault's phones.
    ///
    /// # Errors
    /// As [`Push::start`].
    pub fn start(&self, config: &Config) -> Result<(), rustls::Error> {
        let Parts { context, vaults, session_mode, pairing, .. } = &*self.parts;
        if let Some(service) = PushService::of(config) {
            let push = Push::start(service, pairing.clone(), &context.metrics, &context.supervisor)?;
            vaults.push.get_or_init(|| push);
        }
        context.cluster.services.vault.fill(self.parts.clone());
        context.cluster.federation.vault.fill(self.parts.clone());
        let vaults = vaults.clone();
        let session_mode = session_mode.clone();
        context.cluster.claims.on_rebound(Arc::new(move |principal, key| {
            if principal.kind == Kind::Mailbox {
                return;
            }
            let error = RegistrationError::KeyMismatch;
            let refusal = frame::error(error.code(), &error.to_string(), None, time::now());
            vaults.with_known(&principal.name, |state, context| state.handle_key_bound(key, &refusal, context));
            session_mode.with(|table, context| table.vaults.key_bound(&principal.name, context));
        }));
        context.supervisor.spawn_until_stopped("vault upkeep", self.clone().run_upkeep());
        let session_mode = self.parts.session_mode.clone();
        context.supervisor.spawn_until_stopped("session resyncs", async move { session_mode.run_resync().await });
        Ok(())
    }

    /// Applies reloaded rates and quotas.
    pub fn reconfigure(&self, config: &Config) {
        self.parts.vaults.reconfigure(&config.vault);
    }

    /// Determines a client's role from its first frame, and counts the error if the frame is refused.
    #[must_use]
    pub fn role_of(&self, message: &[u8]) -> Role {
        Role::of(message, &self.parts.context.metrics.vault)
    }

    /// Number of vaults for which this node keeps state.
    #[must_use]
    pub fn tracked_vaults(&self) -> usize {
        self.parts.vaults.count()
    }

    /// Requests that a vault may get per minute.
    #[must_use]
    pub fn rate(&self) -> u32 {
        self.parts.context.rate().get()
    }

    async fn run_upkeep(self) {
        let Parts { context, vaults, polling, session_mode, .. } = &*self.parts;
        for ticks in (0..IDLE_TICKS).cycle() {
            time::next_tick(TICK).await;
            if ticks == 0 || vaults.needs_sweep() {
                vaults.sweep(self.is_draining());
            }
            vaults.retry_unsent();
            polling.end_idle();
            self.parts.flow_control.expire();
            session_mode.retry_unsent();
            context.federation.update_metrics();
            if ticks == 0 {
                vaults.remove_idle(time::monotonic());
            }
        }
    }
}

impl FrameHandler for Parts {
    fn frame(&self, from: &NodeRun, ask: u64, body: Body) {
        let vaults = &self.vaults;
        let metrics = &self.context.metrics;
        let reply = |body| self.context.cluster.links.reply(from, ask, body);
        match body {
            Body::Deliver(mut deliver) => {
                let vault = std::mem::take(&mut deliver.vault_id);
                let from = Remote::Node(from.clone());
                match frames::record_from(*deliver, &from) {
                    Some(record) => vaults.with(&vault, |state, context| state.handle_record(&from, record, context)),
                    None => metrics.drop_one("vault", "malformed_frame"),
                }
            }
            Body::Accepted(accepted) => {
                if let Some(id) = frames::id_from(accepted.record_id.as_ref()) {
                    let request = RequestId::from(accepted.request_id.as_str());
                    vaults.with_known(&accepted.vault_id, |state, context| {
                        state.handle_accepted(&request, id, accepted.remaining, context);
                        if let Some(tickets) = &accepted.tickets {
                            let (from, tickets) = (Remote::Node(from.clone()), Tickets::decode(Some(tickets)));
                            state.handle_tickets(&from, &request, id, &tickets, context);
                        }
                    });
                }
            }
            Body::Refused(refused) => {
                let from = Remote::Node(from.clone());
                vaults.with_known(&refused.vault_id, |state, context| state.handle_refused(&from, &refused, context));
            }
            Body::Answer(answer) => {
                if let Some(id) = frames::id_from(answer.record_id.as_ref())
                    && let Some(frame) = frames::text(answer.frame)
                {
                    let request = RequestId::from(answer.request_id.as_str());
                    let bytes = frame.len();
                    vaults.with_known(&answer.vault_id, |state, context| {
                        state.handle_answer(&request, id, frame, context)
                    });
                    self.flow_control.release(id, bytes);
                }
            }
            Body::ReserveMemory(wish) => self.flow_control.handle_reserve(from.clone(), ask, &wish),
            Body::Adopt(adopt) => reply(reply::Body::Adopted(vaults.handle_adopt(from, &adopt))),
            Body::Outranked(outranked) => {
                if let Some(principal) = convert::principal_from(outranked.principal.as_ref()) {
                    vaults.with_known(&principal.name, VaultState::handle_outranked);
                }
            }
            Body::VaultRank(report) => vaults.handle_rank(&report),
            Body::VaultTombstones(list) => {
                vaults.with(&list.vault_id, |state, context| state.handle_tombstones(&list, context));
            }
            Body::SessionProbe(probe) => reply(reply::Body::Done(self.session_mode.handle_probe(&probe))),
            Body::Find(find) if find.vault_id.is_empty() => {
                self.handle_exit(from);
                reply(reply::Body::Done(Done::default()));
            }
            Body::Find(find) => reply(reply::Body::Done(vaults.handle_find(from, &find))),
            Body::Poll(poll) => reply(reply::Body::Poll(self.answers.handle_poll(&poll))),
            Body::ForwardAnswer(offer) => reply(reply::Body::Done(vaults.handle_offer(&offer))),
            Body::FetchRequests(fetch) => self.polling.handle_frame(from, ask, fetch),
            Body::Notify(notify) => {
                if let Some(frame) = frames::text(notify.frame) {
                    vaults.notify_here(&notify.vault_id, &frame);
                }
            }
            body => match SessionMessage::read(body) {
                Some(message) => self.session_mode.with(|table, context| table.handle(from, message, context)),
                // Frames of other services are not routed here, so this is a session frame that cannot be read.
                None => metrics.drop_one("vault", "unknown_frame"),
            },
        }
    }

    fn link_up(&self, node: &NodeRun) {
        let remote = Remote::Node(node.clone());
        self.vaults.for_each(|state, context| state.handle_link_up(&remote, context));
        self.session_mode.link_up(node);
    }

    fn view_changed(&self, before: &View, now: &View) {
        // Later polls have to know of this loss, if it is one.
        self.answers.has_lost_node();
        for member in before.others().filter(|member| !now.is_live(&member.run)) {
            let lost = Remote::Node(member.run.clone());
            self.vaults.for_each(|state, context| state.handle_node_lost(&lost, context));
            self.session_mode.with(|table, context| table.node_lost(&member.run, context));
        }
    }
}

#[cfg(test)]
impl VaultService {
    /// A service without vaults, on a node without others.
    pub(super) fn alone() -> Self {
        let metrics = Metrics::new();
        let supervisor = Supervisor::new();
        let records = Arc::new(waystation_store::MemoryRecords::new(1 << 20));
        Self::on(Cluster::alone(records, &metrics, &supervisor), metrics, supervisor)
    }

    /// A service without vaults, on this node.
    pub(super) fn on(cluster: Cluster, metrics: Arc<Metrics>, supervisor: Supervisor) -> Self {
        use waystation_security::admission::AdmissionLimits;
        let limits = AdmissionLimits {
            connections: 1,
            connections_per_address: 1,
            requests_per_minute: std::num::NonZeroU32::MIN,
            tracked_addresses: 1,
        };
        let config = waystation_config::Config::from_pairs([]).unwrap();
        let admission = Arc::new(Admission::new(limits));
        Self::new(&config, cluster, admission, Budget::unlimited(), metrics, supervisor)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use tokio::sync::mpsc;

    use super::*;
    use waystation_domain::clock::Epoch;
    use waystation_domain::ids::VaultId;
    use waystation_runtime::outbox::Outbox;
    use waystation_wire::dcp::session::SessionId;

    /// Passes on the frames that a node is sent.
    pub struct Receiver(pub mpsc::UnboundedSender<Body>);

    impl FrameHandler for Receiver {
        fn frame(&self, _: &NodeRun, _: u64, body: Body) {
            let _ = self.0.send(body);
        }

        fn link_up(&self, _: &NodeRun) {}
    }

    #[tokio::test]
    async fn the_endpoints_of_sessions_send_their_state_over_a_new_link() {
        let [here, agents] = Cluster::linked().await;
        let (sender, mut received) = mpsc::unbounded_channel();
        agents.services.vault.fill(Arc::new(Receiver(sender)));
        let service = VaultService::on(here, Metrics::new(), Supervisor::new());
        service.start(&Config::from_pairs([]).unwrap()).unwrap();
        let (vault, outbox) = (VaultId::from("vault_demo01"), Outbox::new(1 << 20));
        service.parts.session_mode.with(|table, context| {
            table.vaults.begin_registration(1, &vault, &outbox, context);
            table.vaults.complete_registration(1, Epoch(1), context);
            table.vaults.open(&agents.me, SessionId([7; 16]), &vault, "token", context);
        });
        service.parts.link_up(&agents.me);
        let state = async {
            loop {
                match received.recv().await {
                    Some(Body::SessionSync(state)) => return state,
                    other => assert!(other.is_some(), "the link has ended"),
                }
            }
        };
        let state = tokio::time::timeout(Duration::from_secs(30), state).await.unwrap();
        assert!(state.to_agent && !state.open);
    }
}
