//! Metrics of the service for libp2p peers.

use super::{Counter, Family, Gauge, Reason};

metrics! {
    /// Connections, reservations, circuits, rendezvous, gossip and Dusk's services.
    pub struct P2pMetrics {}

    connections: Gauge = "p2p_connections", "Open connections of libp2p peers";
    connections_refused: Family<Reason, Counter> = "p2p_connections_refused",
        "Connections of libp2p peers rejected, by reason";
    reservations: Gauge = "p2p_reservations", "Peers with a reservation at this node";
    reservations_granted: Counter = "p2p_reservations_granted", "Reservations granted, renewals included";
    reservations_refused: Family<Reason, Counter> = "p2p_reservations_refused", "Reservations refused, by reason";
    circuits: Gauge = "p2p_circuits", "Open circuits through this node";
    /// `here`, `node` or `region`.
    circuits_opened: Family<Reason, Counter> = "p2p_circuits_opened",
        "Circuits opened by peers of this node, by where the other end is";
    circuits_refused: Family<Reason, Counter> = "p2p_circuits_refused", "Circuits not opened, by reason";
    circuits_ended: Family<Reason, Counter> = "p2p_circuits_ended", "Circuits closed, by reason";
    circuit_bytes: Counter = "p2p_circuit_bytes", "Bytes carried by circuits through this node, in both directions";
    registrations: Gauge = "p2p_registrations", "Rendezvous registrations known to this node, withdrawn ones included";
    registration_bytes: Gauge = "p2p_registration_bytes", "Bytes charged for rendezvous registrations";
    registrations_refused: Family<Reason, Counter> = "p2p_registrations_refused",
        "Rendezvous registrations refused, by reason";
    discoveries_refused: Family<Reason, Counter> = "p2p_discoveries_refused",
        "Rendezvous discoveries refused, by reason";
    gossip_peers: Gauge = "p2p_gossip_peers", "Peers that speak gossipsub";
    gossip_subscriptions: Gauge = "p2p_gossip_subscriptions", "Subscriptions of peers to the relay's gossipsub topics";
    gossip_received: Counter = "p2p_gossip_taken", "Gossipsub messages that this node received first from its own peers";
    gossip_sent: Counter = "p2p_gossip_sent", "Gossipsub messages queued for peers, once for each peer";
    /// Most are duplicates that arrived by another path, which is normal.
    gossip_refused: Family<Reason, Counter> = "p2p_gossip_refused", "Gossipsub messages not forwarded, by reason";
    gossip_waiting_bytes: Gauge = "p2p_gossip_waiting_bytes", "Bytes of queued gossipsub messages, each counted once";
    gif_requests: Counter = "p2p_gifs_asked", "Requests to the GIF provider";
    gif_cache_hits: Counter = "p2p_gifs_kept", "GIF searches answered from the cache";
    /// An empty result is no failure.
    gif_errors: Family<Reason, Counter> = "p2p_gifs_failed",
        "GIF searches and requests to the provider that failed, by reason";
    profiles: Gauge = "p2p_profiles", "Directory profiles known to this node, withdrawn ones included";
    profile_bytes: Gauge = "p2p_profile_bytes", "Bytes charged for directory profiles";
    /// `register`, `search` or `remove`.
    directory_requests: Family<Reason, Counter> = "p2p_directory_requests", "Directory requests served, by kind";
    directory_refused: Family<Reason, Counter> = "p2p_directory_refused", "Directory requests refused, by reason";
    turn_credentials: Counter = "p2p_turn_credentials", "TURN credentials issued";
    turn_credentials_refused: Family<Reason, Counter> = "p2p_turn_credentials_refused",
        "TURN credentials refused, by reason";
    streams_refused: Family<Reason, Counter> = "p2p_streams_refused",
        "Streams of peers reset before they were served, by reason";
}
