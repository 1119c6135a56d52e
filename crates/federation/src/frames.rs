//! The frames that may cross between clusters, and in which direction. They are frames between two nodes of one
//! cluster, about mailboxes or about vaults.

use std::hash::{DefaultHasher, Hash, Hasher};

use super::proto::{Mail, Vault, frame};
use waystation_cluster::proto::{Find, Principal, frame::Body, reply};
use waystation_domain::ids::StoreId;
use waystation_store::MAX_KEY_BYTES;
use waystation_wire::dcp::claim::MAX_CLAIM_BYTES;

/// Wraps a frame of the services for a link: as one about vaults, or else about mailboxes.
pub fn wrap(store: Option<&StoreId>, body: Body) -> frame::Body {
    if is_vault_request(&body) || is_vault_response(&body) {
        return frame::Body::Vault(Vault { frame: Some(body.into()) });
    }
    let node = store.map(ToString::to_string).unwrap_or_default();
    frame::Body::Mail(Mail { node, frame: Some(body.into()) })
}

/// Whether a caller may send this frame about mailboxes, the owners of names, its evacuation, or an operator's command.
pub fn is_mailbox_request(body: &Body) -> bool {
    use Body::{MailAck, MailHolds, MailInterest, MailKnown, MailMark, MailPurge, MailSender, MoveRows, OwnersQuery};
    matches!(
        body,
        MailInterest(_)
            | MailHolds(_)
            | MailMark(_)
            | MailAck(_)
            | MailKnown(_)
            | MailPurge(_)
            | MailSender(_)
            | OwnersQuery(_)
            | MoveRows(_)
            | Body::AdminQuery(_)
    )
}

/// Whether a caller's frame is a request to copy or compare key bindings and records.
pub fn is_copy_request(body: &Body) -> bool {
    matches!(body, Body::CopyRows(_) | Body::CompareRows(_))
}

/// Whether a caller may send this frame about a vault or a libp2p peer.
pub fn is_vault_request(body: &Body) -> bool {
    matches!(
        body,
        Body::Locate(_)
            | Body::Deliver(_)
            | Body::ForwardAnswer(_)
            | Body::Find(Find { recall: true, .. })
            | Body::VaultRank(_)
            | Body::VaultTombstones(_)
            | Body::PairingClaim(_)
            | Body::PairingQuery(_)
    )
}

/// Whether a called cluster may send this frame about a vault.
pub fn is_vault_response(body: &Body) -> bool {
    matches!(body, Body::Accepted(_) | Body::Refused(_) | Body::Answer(_) | Body::Announce(_))
}

/// Whether a frame is a reply, or says that a request is accepted or refused. It is not repeated if it is lost, though
/// the other cluster waits for it.
pub fn is_outcome(body: &frame::Body) -> bool {
    match body {
        frame::Body::Reply(_) => true,
        frame::Body::Vault(Vault { frame: Some(frame) }) => {
            matches!(frame.body, Some(Body::Accepted(_) | Body::Refused(_)))
        }
        _ => false,
    }
}

/// Chooses the [lane](super::lanes) of a frame. Frames of one lane keep their order, and a frame without a lane never
/// waits for a large frame.
pub fn lane_of(body: &frame::Body) -> Option<u64> {
    let mut lane = DefaultHasher::new();
    match body {
        frame::Body::Ping(_) | frame::Body::Capacity(_) | frame::Body::Leaving(_) => return None,
        frame::Body::Reply(reply) if matches!(reply.body, Some(reply::Body::Located(_))) => return None,
        frame::Body::Mail(mail) if is_copy_request(mail.frame.as_ref()?.body.as_ref()?) => return Some(1),
        // These share a lane, because a reply may imply that all earlier mailbox notifications have arrived.
        frame::Body::Mail(_) | frame::Body::Reply(_) => return Some(0),
        frame::Body::Vault(vault) => vault_of(vault.frame.as_ref()?.body.as_ref()?)?.hash(&mut lane),
        other => std::mem::discriminant(other).hash(&mut lane),
    }
    Some(lane.finish())
}

/// The vault whose requests and outcomes a frame must not overtake.
fn vault_of(body: &Body) -> Option<&str> {
    match body {
        Body::Deliver(deliver) => Some(&deliver.vault_id),
        Body::VaultTombstones(list) => Some(&list.vault_id),
        Body::Accepted(accepted) => Some(&accepted.vault_id),
        Body::Refused(refused) => Some(&refused.vault_id),
        Body::Answer(answer) => Some(&answer.vault_id),
        Body::ForwardAnswer(answer) => Some(&answer.vault_id),
        Body::Announce(announce) => Some(&announce.principal.as_ref()?.name),
        _ => None,
    }
}

/// Longest name, in bytes: clients' names have up to 256, after a short prefix.
const MAX_NAME_BYTES: usize = 320;

/// Whether all names and claims in a request have a legal length.
pub fn has_short_names(body: &Body) -> bool {
    let is_short = |principal: &Principal| principal.name.len() <= MAX_NAME_BYTES;
    match body {
        Body::Locate(locate) => locate.principal.iter().all(is_short),
        Body::OwnersQuery(query) => query.principals.iter().all(is_short),
        Body::Deliver(deliver) => deliver.vault_id.len().max(deliver.request_id.len()) <= MAX_NAME_BYTES,
        Body::ForwardAnswer(answer) => answer.vault_id.len().max(answer.request_id.len()) <= MAX_NAME_BYTES,
        Body::VaultRank(rank) => rank.vault_id.len().max(rank.key.len()) <= MAX_NAME_BYTES,
        Body::VaultTombstones(list) => list
            .tombstones
            .iter()
            .map(|one| &one.request_id)
            .chain([&list.vault_id])
            .all(|id| id.len() <= MAX_NAME_BYTES),
        Body::CompareRows(range) => range.after.len().max(range.until.len()) <= MAX_KEY_BYTES,
        Body::PairingClaim(claim) => claim.claim.len() <= MAX_CLAIM_BYTES,
        Body::PairingQuery(query) => query.claim_id.len() <= MAX_NAME_BYTES,
        _ => true,
    }
}
