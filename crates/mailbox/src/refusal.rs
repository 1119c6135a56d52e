//! The reasons for which clients are refused, with their metric labels, the settings behind them, and what a client
//! with the extension `answers` is told.

use waystation_cluster::claims::ClaimError;
use waystation_domain::mailbox::QuotaExceeded;
use waystation_observe::refusals;
use waystation_wire::vauchi::extensions::Reason;
use waystation_wire::vauchi::handshake::HandshakeError;
use waystation_wire::vauchi::proof::ProofError;

refusals! {
    /// A reason to close a connection before it has a session.
    pub enum HandshakeRefusal {
        Timeout = "timeout", "RELAY_HANDSHAKE_TIMEOUT_SECS";
        Text = "text";
        NoiseRequired = "not_sealed", "RELAY_REQUIRE_NOISE_ENCRYPTION";
        /// The Noise handshake has failed.
        Noise = "noise";
        Undecryptable = "sealed";
        Malformed = "malformed";
        NoHandshake = "no_handshake";
        InvalidId = "invalid";
        InvalidProof = "invalid";
        ClockSkew = "clock_skew";
        KeyMismatch = "key_mismatch";
        NonceReused = "nonce_reused";
        /// The routing token is the id of a client that has proved its key.
        TokenIsId = "token_is_id";
        /// No node could say who owns a name.
        Unavailable = "unavailable";
        Blocked = "blocked";
        /// The address is near its connection limit, and this client already has more connections than are left.
        FairShare = "fair_share", "RELAY_ADDRESS_MAX_CONNECTIONS";
    }
}

refusals! {
    /// A reason for which a session may only send, although no key owns its name.
    pub enum AccessRefusal {
        ProofRequired = "proof_required", "RELAY_REQUIRE_PROOF";
    }
}

refusals! {
    /// A reason to drop a frame, to which Vauchi's protocol has no answer.
    pub enum FrameRefusal {
        Text = "text";
        Undecryptable = "sealed";
        Oversize = "oversize", "RELAY_MAX_MESSAGE_SIZE";
        Malformed = "malformed";
        /// A message between devices names another client.
        Identity = "identity";
        /// A recovery proof has no valid hash.
        Hash = "hash";
        /// The type of the payload is unknown, or not expected after the handshake.
        Unexpected = "ignored";
        PushOff = "ignored", "RELAY_WEB_PUSH_CONTACT";
    }
}

refusals! {
    /// The rate limit that a frame has exceeded. Vauchi's protocol has no answer to it, so its clients wait.
    pub enum RateRefusal {
        Client = "name", "RELAY_RATE_LIMIT";
        Address = "address", "RELAY_ADDRESS_RATE_LIMIT";
        Subject = "subject", "RELAY_SUBJECT_MESSAGE_RATE_LIMIT", "RELAY_SUBJECT_RATE_LIMIT";
        Recovery = "recovery", "RELAY_RECOVERY_RATE_LIMIT";
    }
}

refusals! {
    /// A reason to answer `Failed` to a blob, a message between devices, a recovery proof, a purge or another request.
    pub enum BlobRefusal {
        /// A name is too long, or is not an id where one is needed.
        Name = "name";
        /// The blob is larger than any store takes.
        Size = "blob_size";
        RevocationSize = "revocation_size";
        ProofSize = "proof_size";
        AttachmentSize = "attachment_size", "RELAY_MAX_ATTACHMENT_BYTES";
        AttachmentsOff = "attachments_off", "RELAY_MAX_ATTACHMENT_BYTES";
        /// An attachment has too many chunks, or one that is too large.
        ChunkSize = "attachment_size";
        /// A multicast or an attachment has too many recipients.
        Recipients = "recipients";
        /// The blob before this one in its chain was not stored.
        OutOfOrder = "out_of_order";
        /// The session has not proved the key that owns the mailbox, the devices or the recovery proof.
        Unproven = "unproven";
        TooManyDevices = "devices";
        MailboxBlobs = "mailbox_full", "RELAY_MAX_BLOBS_PER_USER";
        MailboxBytes = "mailbox_full", "RELAY_MAX_STORAGE_PER_USER";
        DeviceMessages = "mailbox_full", "RELAY_MAX_MESSAGES_PER_DEVICE";
        /// The store has found the mailbox full, and the counts have changed since.
        MailboxFull = "mailbox_full", "RELAY_MAX_BLOBS_PER_USER", "RELAY_MAX_STORAGE_PER_USER";
        SenderShare = "sender_share", "RELAY_MAX_SENDER_SHARE";
        /// The mailbox is nearly full, and this sender already has more blobs in it than are left.
        LastBlobs = "sender_share", "RELAY_MAX_BLOBS_PER_USER";
        /// The mailbox is nearly full, and this sender already has more bytes in it than are left.
        LastBytes = "sender_share", "RELAY_MAX_STORAGE_PER_USER";
        StoreFull = "store_full", "RELAY_MAX_STORAGE_BYTES";
        /// The store is nearly full, and this sender already uses more space than is left.
        FairShare = "fair_share", "RELAY_FAIR_SHARING", "RELAY_MAX_STORAGE_BYTES";
        SubjectQuota = "subject_quota", "RELAY_SUBJECT_MAX_STORAGE_BYTES";
        /// The operator has blocked the recipient's key without an end.
        RecipientGone = "recipient_gone";
        DiskFull = "disk_full";
        StoreFailed = "store";
        Overloaded = "overloaded";
        /// The client cannot be told to retry, and no more of its requests may wait for their rate. The setting
        /// varies, and is reported with the dropped request.
        TooManyWaiting = "too_many_waiting";
        /// A query names too many recovery proofs, or those that it finds do not fit into a Noise message.
        QuerySize = "query_size";
        /// The proofs that a query finds do not fit into the send queue.
        ResponseSize = "query_size", "RELAY_SEND_QUEUE_BYTES";
        /// The blob was written to a key, but another client has bound that id as its routing token.
        NotAKey = "not_a_key";
        /// No node could say which key owns the name of the session, or of the recipient.
        AccessUnknown = "access_unknown";
        /// A store has not confirmed a purge, and the purge cannot be recorded for later because there are too many
        /// records.
        PurgeNotKept = "purges_kept", "RELAY_MAX_STORAGE_BYTES";
        /// A blob was posted by HTTP, but the relay accepts only connections that use Noise.
        NoiseRequired = "not_sealed", "RELAY_REQUIRE_NOISE_ENCRYPTION";
        /// A blob was posted by HTTP while the node is draining.
        Draining = "draining";
        /// The URL of a subscription is not `https`, or has a private address.
        PushEndpoint = "push_endpoint", "RELAY_WEB_PUSH_ALLOWED_NETWORKS";
        PushKeys = "push_keys";
        /// So many pushes are waiting for this sender's earlier blobs that further ones would be dropped.
        PushBacklog = "push_backlog";
        /// The node has not learnt the cluster's VAPID key yet.
        PushKeyUnknown = "push_key_unknown";
        /// The blob, the attachment or the refused sender that a request names does not exist.
        NotFound = "not_found";
        TooManyRefused = "refused_senders";
        /// The sender to refuse has no token, no proven key and no `sender_id`.
        Anonymous = "anonymous";
        /// A node that may have the blob, the recovery proof or the list of refused senders has not answered.
        NoAnswer = "no_answer";
    }
}

refusals! {
    /// The quota that is used up, so that a tombstone is not written.
    pub enum TombstoneRefusal {
        Address = "address";
        Cluster = "cluster";
        Mailbox = "mailbox";
        All = "all";
    }
}

impl From<HandshakeRefusal> for Reason {
    fn from(why: HandshakeRefusal) -> Self {
        use HandshakeRefusal as Why;
        match why {
            Why::Timeout | Why::Text | Why::Noise | Why::Undecryptable => Self::Malformed,
            Why::Malformed | Why::NoHandshake | Why::InvalidId => Self::Malformed,
            Why::NoiseRequired => Self::NoiseRequired,
            Why::InvalidProof => Self::InvalidProof,
            Why::ClockSkew => Self::ClockSkew,
            Why::KeyMismatch | Why::TokenIsId => Self::NotOwner,
            Why::NonceReused => Self::NonceReused,
            Why::FairShare => Self::RateLimited,
            Why::Blocked => Self::Blocked,
            Why::Unavailable => Self::Unavailable,
        }
    }
}

impl From<FrameRefusal> for Reason {
    fn from(why: FrameRefusal) -> Self {
        use FrameRefusal as Why;
        match why {
            Why::Text | Why::Undecryptable | Why::Malformed | Why::Hash => Self::Malformed,
            Why::Oversize => Self::TooLarge,
            Why::Identity => Self::NotOwner,
            Why::Unexpected | Why::PushOff => Self::Unsupported,
        }
    }
}

impl From<BlobRefusal> for Reason {
    fn from(why: BlobRefusal) -> Self {
        use BlobRefusal as Why;
        match why {
            Why::Name | Why::PushKeys => Self::Malformed,
            Why::PushEndpoint => Self::EndpointRefused,
            Why::PushKeyUnknown | Why::NoAnswer => Self::Unavailable,
            Why::NotFound => Self::NotFound,
            Why::Overloaded | Why::PushBacklog | Why::TooManyWaiting => Self::RateLimited,
            Why::NotAKey => Self::NotAKey,
            Why::Anonymous => Self::Anonymous,
            Why::TooManyRefused => Self::TooManyRefused,
            Why::Size | Why::RevocationSize | Why::ProofSize | Why::QuerySize => Self::TooLarge,
            Why::Recipients | Why::AttachmentSize | Why::ChunkSize | Why::ResponseSize => Self::TooLarge,
            Why::AttachmentsOff => Self::Unsupported,
            Why::OutOfOrder => Self::OutOfOrder,
            Why::Unproven => Self::NotOwner,
            Why::TooManyDevices => Self::TooManyDevices,
            Why::MailboxFull | Why::MailboxBlobs | Why::MailboxBytes | Why::DeviceMessages => Self::MailboxFull,
            Why::SenderShare | Why::LastBlobs | Why::LastBytes => Self::SenderShare,
            Why::SubjectQuota => Self::SubjectQuota,
            Why::RecipientGone => Self::RecipientGone,
            Why::StoreFull | Why::FairShare | Why::DiskFull => Self::NodeFull,
            Why::StoreFailed | Why::AccessUnknown | Why::PurgeNotKept | Why::Draining => Self::Unavailable,
            Why::NoiseRequired => Self::NoiseRequired,
        }
    }
}

impl From<HandshakeError> for HandshakeRefusal {
    fn from(error: HandshakeError) -> Self {
        match error {
            HandshakeError::Id(_) => Self::InvalidId,
            HandshakeError::Proof(ProofError::TooFar) => Self::ClockSkew,
            HandshakeError::Proof(_) => Self::InvalidProof,
        }
    }
}

impl From<ClaimError> for HandshakeRefusal {
    fn from(error: ClaimError) -> Self {
        match error {
            ClaimError::KeyMismatch => Self::KeyMismatch,
            ClaimError::NonceReused => Self::NonceReused,
            ClaimError::Unbound | ClaimError::Unavailable => Self::Unavailable,
        }
    }
}

impl From<QuotaExceeded> for BlobRefusal {
    fn from(full: QuotaExceeded) -> Self {
        match full {
            QuotaExceeded::Mailbox => Self::MailboxFull,
            QuotaExceeded::Sender => Self::SenderShare,
            QuotaExceeded::Store => Self::StoreFull,
            QuotaExceeded::Disk => Self::DiskFull,
        }
    }
}
