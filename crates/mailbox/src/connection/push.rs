//! Handles a client's requests to subscribe its mailbox to Web Push, and to unsubscribe.

use std::sync::Arc;

use super::{Connections, Request};
use crate::refusal::{BlobRefusal, FrameRefusal};
use crate::session::Channel;
use waystation_wire::vauchi::payload::PushSubscribe;

impl Connections {
    /// Adds to a new session's channel what its `HandshakeAck` needs to offer Web Push: whether it is on, and the VAPID
    /// key.
    pub(super) fn offering_push(&self, mut channel: Channel) -> Channel {
        channel.offers_push = self.push.is_some();
        channel.push_key = self.push.as_ref().and_then(|push| push.key());
        channel
    }

    /// Handles `PushSubscribe`, or `PushUnsubscribe` if `wanted` is `None`.
    pub(super) fn set_subscription(self: &Arc<Self>, request: Request<'_>, wanted: Option<&PushSubscribe<'_>>) {
        let Some(push) = self.push.clone() else { return self.ignore(request, FrameRefusal::PushOff) };
        if request.session.who.key.is_none() {
            return self.refuse(request, BlobRefusal::Unproven);
        }
        let subscription = match wanted.map(|wanted| push.check(request.session, wanted)).transpose() {
            Ok(subscription) => subscription,
            Err(why) => return self.refuse(request, why),
        };
        self.as_owner(request, |_, session| async move {
            push.set(session.blobs, subscription.as_ref()).await.map(|()| None)
        });
    }
}
