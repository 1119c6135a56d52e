//! Records of the devices for which this node stores messages. They let a purge find all device mailboxes of a client.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;

use super::LocalStore;
use waystation_domain::mailbox::MailboxKey;
use waystation_platform::time;
use waystation_store::{Record, RecordKind, StoreError};

/// Maximum number of devices per client that have messages at one time.
const MAX_DEVICES: usize = 64;

/// Time by which a record outlasts the device's messages, so that it need not be rewritten for every message.
const MARGIN: Duration = Duration::from_secs(24 * 3600);

const PREFIX: &str = RecordKind::Device.prefix();

impl LocalStore {
    /// Records that a client has messages for a device; false if it has messages for too many devices.
    pub async fn add_device(&self, client: &str, device: &str) -> Result<bool, StoreError> {
        let now = time::now();
        let prefix = prefix(client);
        let ttl = self.context.config.ttl;
        let key = Bytes::from([&*prefix, device.as_bytes()].concat());
        let known = self.records.get(&key, now).await?;
        if known.as_ref().and_then(|record| record.expires).is_some_and(|expires| expires > now.plus(ttl)) {
            return Ok(true);
        }
        if known.is_none() && self.records.scan(&prefix, None, MAX_DEVICES, now).await?.len() >= MAX_DEVICES {
            return Ok(false);
        }
        if known.is_none() && !self.records.admits(key.len(), false) {
            return Err(StoreError::DiskFull);
        }
        self.records.put(key, Record::until(Bytes::new(), now.plus(ttl + MARGIN)), now).await?;
        Ok(true)
    }

    /// Returns the client and the device id of each device mailbox that this node knows.
    pub async fn devices(&self) -> Result<HashMap<MailboxKey, (String, String)>, StoreError> {
        let mut devices = HashMap::new();
        let mut after = None;
        while let Some(page) = self.records.next_page(PREFIX.as_bytes(), &mut after, 2 * MAX_DEVICES).await? {
            for (key, _) in &page {
                let named = std::str::from_utf8(&key[PREFIX.len()..]).ok().and_then(|rest| rest.split_once('/'));
                if let Some((client, device)) = named {
                    devices.insert(MailboxKey::device(client, device), (client.to_owned(), device.to_owned()));
                }
            }
        }
        Ok(devices)
    }

    /// Deletes the records of those devices of a client for which no message waits.
    ///
    /// A message may be stored meanwhile. Its sender adds the record again after the put, and this checks again after
    /// the deletion, so one of the two restores it.
    pub async fn forget_devices(&self, client: &str) -> Result<(), StoreError> {
        let prefix = prefix(client);
        for (key, record) in self.records.scan(&prefix, None, 2 * MAX_DEVICES, time::now()).await? {
            let mailbox = MailboxKey::device(client, &String::from_utf8_lossy(&key[prefix.len()..]));
            if self.blobs.mailbox_usage(mailbox).await?.blobs == 0 {
                self.records.delete(key.clone(), time::now()).await?;
                if self.blobs.mailbox_usage(mailbox).await?.blobs > 0 {
                    self.records.put_new(key, record, time::now()).await?;
                }
            }
        }
        Ok(())
    }

    /// Returns the mailboxes of all devices for which a client has messages at this node.
    pub async fn device_mailboxes(&self, client: &str) -> Result<Vec<MailboxKey>, StoreError> {
        let prefix = prefix(client);
        let page = self.records.scan(&prefix, None, 2 * MAX_DEVICES, time::now()).await?;
        let devices = page.iter().filter_map(|(key, _)| std::str::from_utf8(&key[prefix.len()..]).ok());
        Ok(devices.map(|device| MailboxKey::device(client, device)).collect())
    }
}

/// Client ids have a fixed length, so no prefix matches another client's records.
fn prefix(client: &str) -> Bytes {
    format!("{PREFIX}{client}/").into()
}
