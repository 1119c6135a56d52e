//! Messages keep their order without waiting for each other, and fail one by one with a reason.

use std::time::Duration;

use futures::future::{join_all, try_join_all};
use waystation::client::{Client, ClientId, Error, Identity, MessageId, Outgoing, Reason};

use super::{ANY_RATE, client, clients, ended, mail, options, text};
use crate::support::admin::printed;
use crate::support::tcp_proxy::TcpProxy;
use crate::support::{TestNode, free_address, until};

/// Each sender may have two blobs in a mailbox.
const TWO_BLOBS: (&str, &str) = ("RELAY_MAX_BLOBS_PER_USER", "4");

fn lines(count: usize) -> Vec<String> {
    (0..count).map(|number| number.to_string()).collect()
}

#[tokio::test]
async fn short_long_and_shared_messages_keep_their_order_through_broken_connections() {
    let node = TestNode::start(&[ANY_RATE]).await;
    let proxy = TcpProxy::start(&[node.public]).await;
    let ([alice], [bob, carol]) = (clients(proxy.address), clients(node.public));
    let mut sent = lines(300);
    sent[100] = "long".repeat(300_000);
    proxy.break_after(30_000);
    let both = [bob.id(), carol.id()];
    let send =
        |(index, line): (usize, &String)| alice.send_to_many(&both[..=usize::from(index % 3 == 0)], line.clone());
    let sends = Vec::from_iter(sent.iter().enumerate().map(send));
    until("a connection has broken", || node.node().metrics.mailbox.sessions_opened.get() > 1).await;
    proxy.break_after(usize::MAX);
    assert!(ended(join_all(sends)).await.iter().flatten().all(|outcome| outcome.result.is_ok()));
    assert!(mail(&bob).await == sent);
    assert_eq!(mail(&carol).await, Vec::from_iter(sent.into_iter().step_by(3)));
}

#[tokio::test]
async fn messages_beyond_the_rate_limit_wait_and_keep_their_order() {
    let node = TestNode::start(&[("RELAY_RATE_LIMIT", "300")]).await;
    let [alice, bob] = clients(node.public);
    ended(try_join_all(lines(310).into_iter().map(|line| alice.send(bob.id(), line)))).await.unwrap();
    assert_eq!(mail(&bob).await, lines(310));
}

#[tokio::test]
async fn a_failure_has_its_reason_and_stops_neither_other_recipients_nor_later_messages() {
    let node = TestNode::start(&[TWO_BLOBS]).await;
    let [alice, bob, carol, lost] = clients(node.public);
    let sent = ended(join_all(lines(4).into_iter().map(|line| alice.send(bob.id(), line)))).await;
    let reasons = Vec::from_iter(sent.iter().map(|result| result.as_ref().err().and_then(Error::reason)));
    assert_eq!(reasons, [None, None, Some(&Reason::SenderShare), Some(&Reason::SenderShare)]);

    printed(node.node().admin, &["block", &lost.id().to_string()]).await;
    let all = [bob.id(), lost.id(), ClientId([0; 32]), carol.id(), carol.id()];
    let results = Vec::from_iter(ended(alice.send_to_many(&all, "all")).await.into_iter().map(|it| it.result));
    let [Err(full), Err(gone), Err(Error::Key(_)), Ok(())] = &results[..] else { panic!("{results:?}") };
    assert_eq!([full.reason(), gone.reason()], [Some(&Reason::SenderShare), Some(&Reason::RecipientGone)]);
    assert!(!full.may_have_arrived());

    assert_eq!([mail(&bob).await, mail(&carol).await].concat(), ["0", "1", "all"]);
    ended(alice.send(bob.id(), "later")).await.unwrap();
    assert_eq!(mail(&bob).await, ["later"]);
}

#[tokio::test]
async fn messages_that_wait_for_room_hold_up_nobody_else_and_can_be_given_up() {
    let node = TestNode::start(&[TWO_BLOBS]).await;
    let (alice, [bob, carol]) = (client(options(&[node.public]).wait_for_room(true)), clients(node.public));
    let mut sends = Vec::from_iter(lines(5).into_iter().map(|line| alice.send(bob.id(), line)));
    drop(sends.remove(3));
    let brief = alice.send(bob.id(), Outgoing::new("brief").lifetime(Duration::from_millis(1)));
    assert!(matches!(ended(brief).await, Err(Error::Expired)));
    ended(alice.send(carol.id(), "hello")).await.unwrap();

    let mut inbox = bob.inbox();
    for expected in ["0", "1", "2", "4"] {
        let message = ended(inbox.next()).await.unwrap();
        assert_eq!(text(&message), expected);
        inbox.acknowledge(&message);
    }
    ended(try_join_all(sends)).await.unwrap();
}

#[tokio::test]
async fn a_client_goes_on_at_the_next_node_and_after_giving_up() {
    let (node, [first, second]) = (TestNode::start(&[]).await, [(); 2].map(|()| free_address()));
    let (alice, [bob]) = (client(options(&[first, second])), clients(node.public));
    assert!(matches!(ended(alice.send(bob.id(), "nowhere")).await, Err(Error::Unreachable(_))));
    let proxy = TcpProxy::start_at(first, &[node.public]).await;
    ended(alice.send(bob.id(), "first")).await.unwrap();
    proxy.disconnect();
    let send = alice.send(bob.id(), "second");
    let _proxy = TcpProxy::start_at(second, &[node.public]).await;
    ended(send).await.unwrap();
    assert_eq!(mail(&bob).await, ["first", "second"]);

    ended(alice.close()).await;
    assert!(matches!(ended(alice.send(bob.id(), "closed")).await, Err(Error::Closed)));
}

#[tokio::test]
async fn what_exceeds_a_limit_is_not_sent() {
    let node = TestNode::start(&[TWO_BLOBS]).await;
    let [alice] = clients(node.public);
    for bytes in [1_500_000, 100_000_001] {
        assert!(matches!(ended(alice.send(alice.id(), vec![0; bytes])).await, Err(Error::TooLarge(_))));
    }
    let crowd = Vec::from_iter((0..1001).map(|_| ClientId(rand::random())));
    assert!(alice.send_to_many(&crowd, "all").await.iter().all(|it| matches!(it.result, Err(Error::Invalid(_)))));
    assert_eq!(node.count_blobs(), 0);
}

#[tokio::test]
async fn a_lifetime_that_the_relay_would_cut_short_is_refused() {
    let node = TestNode::start(&[]).await;
    let [alice] = clients(node.public);
    let send = |days: u64| alice.send(alice.id(), Outgoing::new("later").lifetime(Duration::from_secs(days * 86_400)));
    assert!(matches!(ended(send(91)).await, Err(Error::TooLarge(text)) if text.contains("90 days")));
    ended(send(90)).await.unwrap();
    assert_eq!(node.count_blobs(), 1);
}

#[tokio::test]
async fn a_message_that_keeps_its_id_counts_once_although_a_later_run_sends_it_again() {
    let node = TestNode::start(&[]).await;
    let [bob] = clients(node.public);
    let sender = Identity::generate().unwrap();
    let saved = MessageId::generate().to_string();
    for _ in 0..2 {
        let alice = Client::new(sender.clone(), options(&[node.public]));
        let id = ended(alice.send(bob.id(), Outgoing::new("once").id(saved.parse().unwrap()))).await.unwrap();
        assert_eq!(id.to_string(), saved);
    }
    assert_eq!(mail(&bob).await, ["once"]);
}

#[test]
fn a_client_whose_runtime_has_ended_says_so() {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let [alice] = runtime().block_on(async { clients(free_address()) });
    let error = runtime().block_on(alice.send(alice.id(), "late")).unwrap_err();
    assert!(matches!(error, Error::RuntimeEnded) && !error.may_have_arrived(), "{error:?}");
}
