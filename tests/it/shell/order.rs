//! `receive` puts one sender's messages in order if the relay delivers later ones first, as it does between regions.

use waystation::crypto::identity::Identity;
use waystation::wire::blob::{Chunk, Kind, MessageId, Sealer};

use super::Shell;
use crate::support::{TestMailbox, id};

#[tokio::test]
async fn a_message_waits_for_earlier_ones_until_the_backlog_ends_and_delays_no_other_sender() {
    for output in ["", "--exec cat", "--output inbox | xargs cat"] {
        let (node, shell) = Shell::at_new_node(&[]).await;
        let (bob, mut sender) = (shell.id("bob").await, TestMailbox::plain(node.public, &id('a')).await);
        // Each message has two chunks. Nothing fills the gap before the last one.
        for (seed, sequence, text) in [(1, 2, "c "), (1, 5, "f "), (2, 0, "x "), (1, 0, "a "), (1, 1, "b ")] {
            let sealer = Sealer::new(&Identity::from_seed([seed; 32]).unwrap(), bob.parse().unwrap()).unwrap();
            for offset in 0..2 {
                let (id, data) = (MessageId { stream: [0; 16], sequence }, text[offset..=offset].into());
                let blob = sealer.seal(&Chunk { kind: Kind::Message, id, total: 2, offset, data });
                sender.store(&format!("{text}{offset}"), &bob, &blob).await;
            }
        }
        let received = shell.fails(&format!("waystation receive --key bob.key {output}"), 0, "2 of the messages").await;
        assert_eq!(received.stdout, b"x a b c f ");
        assert_eq!(node.count_blobs(), 0);
    }
}

#[tokio::test]
async fn a_line_of_json_and_a_command_are_told_how_many_messages_are_missing() {
    for output in
        ["--json | grep -o '.missing.:[0-9]*' | cut -d: -f2", "--exec 'echo $WAYSTATION_MISSING' | grep -vx 0"]
    {
        let (node, shell) = Shell::at_new_node(&[]).await;
        let bob = shell.id("bob").await;
        let mut sender = TestMailbox::plain(node.public, &id('a')).await;
        let sealer = Sealer::new(&Identity::generate().unwrap(), bob.parse().unwrap()).unwrap();
        for sequence in [0, 3, 4] {
            let id = MessageId { stream: [0; 16], sequence };
            let blob = sealer.seal(&Chunk { kind: Kind::Message, id, total: 1, offset: 0, data: "a".into() });
            sender.store(&sequence.to_string(), &bob, &blob).await;
        }
        assert_eq!(shell.succeeds(&format!("waystation receive --key bob.key {output}")).await, "2\n");
    }
}
