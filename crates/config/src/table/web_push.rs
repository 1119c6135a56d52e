//! Definitions of the settings of Web Push.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;

use super::kinds::{per_minute, seconds};
use crate::kind::{Kind, Unit};
use crate::setting::Setting;
use crate::{check, names, parse};
use waystation_security::web_push::VapidKey;

settings! {
    WEB_PUSH;

    /// Settings of Web Push, which wakes the device of a mailbox.
    #[derive(Debug, Clone)]
    #[non_exhaustive]
    pub struct WebPushConfig |values| {
        /// The `mailto:` or `https:` URL that push services are told; `None`: Web Push is off.
        contact: Option<String> = values.optional(&WEB_PUSH_CONTACT, names::contact)?,
        /// The operator's VAPID key; `None`: the cluster makes one.
        key: Option<Arc<VapidKey>> = check::vapid_key(values, &WEB_PUSH_KEY, &WEB_PUSH_KEY_FILE)?.map(Arc::new),
        /// The private networks in which push services are allowed nevertheless.
        allowed_networks: Vec<IpNet> = values.optional(&WEB_PUSH_ALLOWED_NETWORKS, parse::networks)?.unwrap_or_default(),
        /// The domains of push services whose names the proxy may resolve.
        proxy_hosts: Vec<String> = values.required(&WEB_PUSH_PROXY_HOSTS, names::domains)?,
    }

    WEB_PUSH_CONTACT = Setting::new(
        "RELAY_WEB_PUSH_CONTACT",
        Kind::Contact,
        "Where the operators of push services can contact you. Setting this turns on Web Push",
    );
    WEB_PUSH_KEY = Setting::new(
        "RELAY_WEB_PUSH_KEY",
        Kind::VapidKey,
        "Private VAPID key. By default, the cluster generates and stores one",
    );
    WEB_PUSH_KEY_FILE = Setting::new("RELAY_WEB_PUSH_KEY_FILE", Kind::Path, "File with the private VAPID key");
    WEB_PUSH_ALLOWED_NETWORKS = Setting::new(
        "RELAY_WEB_PUSH_ALLOWED_NETWORKS",
        Kind::Networks,
        "Private networks in which push endpoints are allowed, in addition to all public addresses",
    );
    WEB_PUSH_PROXY_HOSTS = Setting::new(
        "RELAY_WEB_PUSH_PROXY_HOSTS",
        Kind::Domains,
        "Push services, with their subdomains, that HTTPS_PROXY is asked for by name. The node resolves all others \
         itself, and gives the proxy a checked address",
    )
    .or("fcm.googleapis.com,jmt17.google.com,push.apple.com,push.services.mozilla.com,notify.windows.com,ntfy.sh");
    WEB_PUSH_DELAY_MS => delay: Duration = Setting::new(
        "RELAY_WEB_PUSH_DELAY_MS",
        Kind::integer(0, 600_000, Unit::Milliseconds),
        "Time that a recipient has to acknowledge a blob before its device gets a push",
    )
    .or("3000");
    WEB_PUSH_RATE_LIMIT => rate: NonZeroU32 = Setting::new(
        "RELAY_WEB_PUSH_RATE_LIMIT",
        per_minute(60_000),
        "Rate limit for this node's pushes per mailbox. Pushes are evenly spaced, and blobs that arrive in between \
         share the next one",
    )
    .or("6");
    WEB_PUSH_SUBSCRIPTION_TTL_SECS => subscription_ttl: Duration = Setting::new(
        "RELAY_WEB_PUSH_SUBSCRIPTION_TTL_SECS",
        seconds(1, 315_360_000),
        "Lifetime of a push subscription unless the device renews it",
    )
    .or("7776000");
}
