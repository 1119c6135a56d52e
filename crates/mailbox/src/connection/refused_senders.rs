//! Handles a client's requests to refuse or mute a sender, to undo that, and to list such senders.

use std::sync::Arc;

use hex::FromHex;

use super::{Connections, Request};
use crate::refusal::BlobRefusal;
use crate::session::frame_as;
use waystation_cluster::proto;
use waystation_wire::vauchi::extensions::RefusedSender;
use waystation_wire::vauchi::outgoing::RelayPayload;
use waystation_wire::vauchi::payload::{AllowSender, MuteSender, RefuseSender};

impl Connections {
    pub(super) fn refuse_sender(self: &Arc<Self>, request: Request<'_>, sender: &RefuseSender<'_>) {
        let sender_id = sender.sender_id.as_deref().map(FromHex::from_hex).transpose();
        let (Ok(blob), Ok(sender_id)) = (sender.blob_id.parse(), sender_id) else {
            return self.refuse(request, BlobRefusal::Name);
        };
        let whole_user = sender.whole_user;
        self.as_owner(request, move |this, session| async move {
            this.refused.refuse(&session, blob, sender_id, whole_user).await.map(|()| None)
        });
    }

    pub(super) fn mute_sender(self: &Arc<Self>, request: Request<'_>, sender: &MuteSender<'_>) {
        let Ok(key) = FromHex::from_hex(&*sender.sender_id) else { return self.refuse(request, BlobRefusal::Name) };
        self.as_owner(
            request,
            move |this, session| async move { this.refused.mute(&session, key).await.map(|()| None) },
        );
    }

    pub(super) fn allow_sender(self: &Arc<Self>, request: Request<'_>, sender: &AllowSender<'_>) {
        let Some(id) = hex::decode(&*sender.id).ok().filter(|id| !id.is_empty()) else {
            return self.refuse(request, BlobRefusal::Name);
        };
        self.as_owner(request, |this, session| async move { this.refused.allow(&session, &id).await.map(|()| None) });
    }

    pub(super) fn list_refused_senders(self: &Arc<Self>, request: Request<'_>) {
        let id = request.id.to_owned();
        self.as_owner(request, |this, session| async move {
            let senders: Vec<_> = this.refused.list(&session).await?.iter().map(for_client).collect();
            Ok(Some(frame_as(&id, RelayPayload::RefusedSenders(&senders))))
        });
    }
}

fn for_client(entry: &proto::RefusedSender) -> RefusedSender {
    RefusedSender {
        id: hex::encode(entry.id.to_be_bytes()),
        sender_id: (!entry.sender_id.is_empty()).then(|| hex::encode(&entry.sender_id)),
        since_ms: entry.since_ms,
        muted: entry.is_muted,
    }
}
