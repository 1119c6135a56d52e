//! A file is stored once, and leaves the relay when no recipient needs it any more.

use std::io::{Cursor, Write};
use std::time::Duration;

use waystation::client::{Error, OutgoingFile, Reason};

use super::{clients, ended, mail};
use crate::support::TestNode;

fn photo() -> Vec<u8> {
    (0..700_000).map(|index| (index % 251) as u8).collect()
}

#[tokio::test]
async fn a_file_of_any_origin_reaches_each_recipient_and_goes_with_the_last_acknowledgment() {
    let node = TestNode::start(&[]).await;
    let ([alice, bob, carol], folder) = (clients(node.public), tempfile::tempdir().unwrap());
    let path = folder.path().join("photo");
    std::fs::write(&path, photo()).unwrap();
    let stream = OutgoingFile::from_reader("photo", Cursor::new(photo()));
    for file in [OutgoingFile::new("photo", photo()), OutgoingFile::open(&path).unwrap(), stream] {
        let file = file.media_type("image/png").caption("Look");
        let (id, outcomes) = ended(alice.send_file_to_many(&[bob.id(), carol.id()], file)).await.unwrap();
        assert!(outcomes.iter().all(|outcome| outcome.result.is_ok()));
        for recipient in [&bob, &carol] {
            let mut inbox = recipient.inbox();
            let message = ended(inbox.next()).await.unwrap();
            let file = message.attachment.as_ref().unwrap();
            assert_eq!((file.id, &*file.name, &*file.media_type), (id, "photo", "image/png"));
            // A download that is left halfway holds up no other.
            let mut left = recipient.download(&message).unwrap();
            ended(left.next()).await.unwrap();
            let data = ended(recipient.download(&message).unwrap().bytes()).await.unwrap();
            assert!(data == photo() && message.data == "Look");
            inbox.acknowledge(&message);
            ended(inbox.close()).await.unwrap();
        }
        assert_eq!(node.count_blobs(), 0);
    }
}

#[tokio::test]
async fn a_withdrawn_file_is_gone_and_its_message_stays_until_it_is_acknowledged() {
    let node = TestNode::start(&[]).await;
    let [alice, bob] = clients(node.public);
    let id = ended(alice.send_file(bob.id(), OutgoingFile::new("photo", photo()).caption("Look"))).await.unwrap();
    ended(alice.withdraw(id)).await.unwrap();
    let mut download = bob.download(&ended(bob.inbox().next()).await.unwrap()).unwrap();
    for _ in 0..2 {
        assert!(ended(download.next()).await.unwrap_err().is_gone());
    }
    assert_eq!(mail(&bob).await, ["Look"]);
    assert_eq!(node.count_blobs(), 0);
}

#[tokio::test]
async fn a_file_that_fails_leaves_nothing_at_the_relay() {
    let node = TestNode::start(&[("RELAY_MAX_STORAGE_BYTES", "1400000"), ("RELAY_FAIR_SHARING", "false")]).await;
    let [alice, bob] = clients(node.public);
    ended(alice.send_file(bob.id(), OutgoingFile::new("video", vec![0; 1_000_000]))).await.unwrap();
    let before = node.count_blobs();
    let refused = ended(alice.send_file(bob.id(), OutgoingFile::new("photo", photo()))).await.unwrap_err();
    assert_eq!(refused.reason(), Some(&Reason::NodeFull), "{refused}");

    let mut changing = tempfile::NamedTempFile::new().unwrap();
    let file = OutgoingFile::open(changing.path()).unwrap();
    changing.write_all(b"more").unwrap();
    assert!(matches!(ended(alice.send_file(bob.id(), file)).await, Err(Error::Read(_))));
    let wordy = OutgoingFile::new("photo", "").caption(vec![0; 8193]);
    assert!(matches!(alice.send_file(bob.id(), wordy).await, Err(Error::Invalid(_))));
    assert_eq!(node.count_blobs(), before);
}

#[tokio::test]
async fn a_lifetime_that_the_relay_would_cut_short_is_refused() {
    for (settings, days) in [(&[][..], 90), (&[("RELAY_ATTACHMENT_TTL_SECS", "14d")], 14)] {
        let node = TestNode::start(settings).await;
        let [alice, bob] = clients(node.public);
        let lasting = |days: u64| OutgoingFile::new("photo", photo()).lifetime(Duration::from_secs(days * 86_400));
        let refused = ended(alice.send_file(bob.id(), lasting(days + 1))).await.unwrap_err();
        assert!(matches!(&refused, Error::TooLarge(text) if text.contains(&format!("{days} days"))), "{refused}");
        assert_eq!(node.count_blobs(), 0);
        ended(alice.send_file(bob.id(), lasting(days))).await.unwrap();
    }
}
