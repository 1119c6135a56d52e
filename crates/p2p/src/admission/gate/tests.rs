//! Tests of look-ups that get no answer, and of those that strangers cause.

use futures::future::{BoxFuture, pending};
use libp2p::PeerId;
use libp2p::swarm::ConnectionId;

use super::*;
use crate::context::tests::context;
use waystation_cluster::Cluster;
use waystation_config::ServiceSet;
use waystation_store::testing::Hooks;
use waystation_store::{MemoryRecords, Records};

const SUBJECT: DigestKey = DigestKey([1; 16]);
const SIGNERS: [Signer; 4] = [Signer(1); 4];

/// A store whose look-ups never end.
struct Silent;

impl Hooks for Silent {
    fn after_get<'a: 'b, 'b>(&'a self) -> BoxFuture<'b, ()> {
        Box::pin(pending())
    }
}

fn memory() -> MemoryRecords {
    MemoryRecords::new(1 << 20)
}

async fn gate(store: impl Records + 'static) -> Arc<Gate> {
    let (config, mut context) = (Config::from_pairs([]).unwrap(), context());
    let rendezvous = Rendezvous::open(&config, Arc::new(memory()), context.clone()).await.unwrap();
    context.cluster = Cluster::alone(Arc::new(store), &context.metrics, &context.supervisor);
    Gate::new(&config, Admission::unlimited().into(), Connections::new().0, rendezvous, context)
}

fn connection(host: u8) -> Arc<Connection> {
    let remote = format!("/ip4/192.0.2.{host}/tcp/1").parse().unwrap();
    Arc::new(Connection::inbound(PeerId::random(), ConnectionId::new_unchecked(1), &remote))
}

/// Stores a pass without announcing it.
async fn store_pass(gate: &Gate, connection: &Connection) {
    let pass = Pass { until: [time::now().plus(Duration::from_hours(1)); 4], signers: SIGNERS, ..Pass::new(SUBJECT) };
    gate.context.cluster.records.merge(&pass.encode(&connection.peer, None, time::now())).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn without_an_answer_a_stranger_is_refused_for_now_and_an_expired_peer_stays_for_a_while() {
    let (silent, answering, peer) = (gate((memory(), Silent)).await, gate(memory()).await, connection(1));
    let (services, limits) = (ServiceSet::of(|_| true), Default::default());
    let held =
        |until| Some(Admitted { subject: SUBJECT, services, until, signers: SIGNERS, limits, posted: Millis(0) });
    assert_eq!(silent.admit(&peer, Service::P2p).await.err(), Some(NotAdmitted::Unavailable));
    assert_eq!(silent.decide(&peer, held(time::now()), false).await.err(), None);
    let long_ago = Millis(time::now().0 - MAX_OVERSTAY.as_secs() * 1000);
    assert_eq!(silent.decide(&peer, held(long_ago), false).await.err(), Some(NotAdmitted::Unavailable));
    assert_eq!(answering.decide(&peer, held(time::now()), false).await.err(), Some(NotAdmitted::Missing));
    silent.use_keys(Arc::new(|_, _| true));
    let withdrawn = silent.decide(&peer, held(time::now()), false).await;
    assert_eq!(withdrawn.err(), Some(NotAdmitted::Unavailable), "a peer does not outstay its key");
}

#[tokio::test(start_paused = true)]
async fn a_waiting_stream_is_admitted_even_if_the_announcement_is_lost() {
    let (gate, peer) = (gate(memory()).await, connection(1));
    assert_eq!(gate.admit(&peer, Service::P2p).await.err(), Some(NotAdmitted::Missing));
    let (admitted, ()) = tokio::join!(gate.admit(&peer, Service::P2p), store_pass(&gate, &peer));
    assert_eq!(admitted.unwrap().subject, SUBJECT);
}

#[tokio::test(start_paused = true)]
async fn strangers_use_up_their_look_ups_and_do_not_keep_out_an_admitted_neighbour() {
    let gate = gate(memory()).await;
    gate.address_lookups.set_rate(NonZeroU32::MIN);
    gate.total_lookups.set_rate(NonZeroU32::new(2).unwrap());
    let (no, later) = (NotAdmitted::Missing, NotAdmitted::Unavailable);
    for (host, refusal) in [(1, no), (1, later), (2, no), (3, later)] {
        assert_eq!(gate.decide(&connection(host), None, false).await.err(), Some(refusal));
    }
    let neighbour = connection(1);
    store_pass(&gate, &neighbour).await;
    assert!(gate.admit(&neighbour, Service::P2p).await.is_ok());
}
