//! Mailboxes (Vauchi), on one node and in a cluster.

mod access; // who may read a mailbox
mod answers; // the reasons of refusals
mod attachments; // files that are stored once
mod caught_up; // the end of the backlog
mod challenges; // proofs that are valid on one connection
mod cluster; // blobs on several nodes
mod evacuation; // blobs of a node that is removed
mod evacuation_order; // recipients that read while their blobs move
mod full; // the setting that the log names when a mailbox has no room
mod groups; // one frame for many mailboxes, and chains of blobs
mod inline; // blobs that travel with their announcement
mod keys; // blobs for a key that has never connected
mod late_acks; // acknowledgments while the node that stores the blob is away
mod lifetimes; // blobs that expire when their sender says
mod limits; // sizes, quotas, rates and lifetimes
mod messages; // each message of the protocol
mod missed_purges; // purges that reach a store late, or by another node
mod names; // which mailbox an id names, and which messages are retries
mod noise; // encrypted connections
mod out_of_order; // messages behind the cursor
mod posts; // blobs by HTTP
mod raw; // contents as plain bytes
mod rebalancing; // blobs that move to emptier nodes
mod refused_senders; // senders whom a recipient does not want
mod resuming; // clients that want only a part of their backlog, or none
mod returning_nodes; // blobs of nodes that were away
mod room; // asking whether a blob would fit
mod sessions; // how connections begin, deliver and end
mod shares; // the room that senders leave to each other
mod strangers; // purges and acknowledgments under a name that another key has bound elsewhere
pub mod torture; // kills at random moments, and full disks
mod waiting; // clients that cannot be told to retry
mod wrong_clocks; // nodes whose clock is or was ahead
