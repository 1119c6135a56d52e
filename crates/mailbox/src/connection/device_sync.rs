//! Messages between the devices of one client. Each device has its own mailbox, ordered by version.

use std::sync::Arc;

use bytes::Bytes;

use super::blobs::PutOptions;
use super::names::message_key;
use super::{Connections, Request};
use crate::MAX_NAME_BYTES;
use crate::local_store::DeviceHeader;
use crate::refusal::{BlobRefusal, FrameRefusal};
use crate::session::{Announcement, MailboxKind, Session};
use waystation_domain::mailbox::{MailboxKey, Quota};
use waystation_observe::work::Work;
use waystation_store::NewBlob;
use waystation_wire::vauchi::handshake::is_id;
use waystation_wire::vauchi::payload::DeviceSyncMessage;

impl Connections {
    /// Stores a message for another device of the connection's client.
    pub(super) fn device_message(self: &Arc<Self>, request: Request<'_>, message: DeviceSyncMessage<'_>) {
        let client = &request.session.who.client_id;
        if !message.identity_id.eq_ignore_ascii_case(client) {
            return self.ignore(request, FrameRefusal::Identity);
        }
        if !is_id(&message.target_device_id) || message.sender_device_id.len() > MAX_NAME_BYTES {
            return self.refuse(request, BlobRefusal::Name);
        }
        let device = message.target_device_id.to_ascii_lowercase();
        let contents = [&message.version.to_be_bytes(), &message.encrypted_payload[..]].concat();
        let blob = NewBlob {
            mailbox: MailboxKey::device(client, &device),
            message: self.key_with_contents(message_key(client, &device, request.id), request.id, &contents),
            rank: message.version,
            from: request.session.sender,
            header: DeviceHeader::encode(&device, &message.sender_device_id),
            receipt: Bytes::new(),
            body: message.encrypted_payload,
            lifetime: None,
        };
        // Messages from an evacuated node do not come here and are accepted beyond this limit, because their sender was
        // told that they are stored.
        let quota = self.context.quota();
        let blobs = [quota.blobs, self.context.terms.load().device_messages].into_iter().flatten().min();
        let too_many = if blobs == quota.blobs { BlobRefusal::MailboxBlobs } else { BlobRefusal::DeviceMessages };
        // Nobody but the client itself sends to its devices, so no part of the mailbox is kept free for other senders.
        let quota = Quota { blobs, sender_blobs: None, sender_bytes: None, ..quota };
        let this = self.clone();
        let session = request.session.clone();
        let id = request.id.to_owned();
        let options = PutOptions::new(quota);
        let turn = request.pipeline.next_turn();
        request.run(false, async move {
            let put = match turn.prepare(this.add_device(&session, &device)).await {
                Ok(()) => this.put(session.who.origin(), blob, options, turn).await,
                Err(why) => Err(why),
            };
            let put = put.map_err(|why| if why == BlobRefusal::MailboxBlobs { too_many } else { why });
            // A purge may have forgotten the device while its mailbox was still empty.
            if put.is_ok()
                && let Err(error) = this.store.add_device(&session.who.client_id, &device).await
            {
                this.context.store_failed("device", &error);
            }
            // Messages to a device are ordered by their versions, so the newest need not be the next to deliver.
            let put = put.map(|stored| stored.map(|news| Announcement { inline: None, ..news }));
            this.outcome_of(&session, &id, put)
        });
    }

    /// Records the device if the session may send to it.
    async fn add_device(&self, session: &Session, device: &str) -> Result<(), BlobRefusal> {
        session.require_access(MailboxKind::Devices).await?;
        let added = self.store.add_device(&session.who.client_id, device).await;
        self.context.metrics.work.record(Work::Records, &added);
        match added {
            Ok(true) => Ok(()),
            Ok(false) => Err(BlobRefusal::TooManyDevices),
            Err(error) => Err(self.context.record_refused("device", &error)),
        }
    }
}
