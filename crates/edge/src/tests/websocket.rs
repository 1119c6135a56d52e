//! Tests messages, closes, and clients that break the protocol or the limits.

use super::*;
use waystation_runtime::outbox::Outgoing;

#[tokio::test]
async fn text_and_binary_are_carried_both_ways() {
    let server = server().await;
    let mut client = server.connect().await;
    client.send("hello".into()).await.unwrap();
    client.send(Message::Binary(vec![0, 255].into())).await.unwrap();
    assert_eq!(next(&mut client).await, Message::Text("hello".into()));
    assert_eq!(next(&mut client).await, Message::Binary(vec![0, 255].into()));
    assert_eq!(server.edge.metrics.edge.websockets.get(), 1);
    client.close(None).await.unwrap();
    server.until(|edge| edge.metrics.edge.websockets.get() == 0).await;
    server.until(|edge| edge.admission.connections() == 0 && edge.metrics.edge.connections.get() == 0).await;
    assert_eq!(server.edge.metrics.edge.received_bytes.get(), 7);
    assert_eq!(server.edge.metrics.edge.sent_bytes.get(), 7);
}

#[tokio::test]
async fn many_messages_in_a_row_keep_their_order() {
    let server = server().await;
    let (mut sender, mut receiver) = server.connect().await.split();
    let sending = tokio::spawn(async move {
        for n in 0..2_000 {
            sender.feed(Message::Text(n.to_string().into())).await.unwrap();
        }
        sender.flush().await.unwrap();
        sender
    });
    for n in 0..2_000 {
        assert_eq!(receiver.next().await.unwrap().unwrap(), Message::Text(n.to_string().into()));
    }
    drop(sending.await.unwrap());
}

#[tokio::test]
async fn long_and_short_messages_may_follow_each_other_and_a_ping() {
    let server = serve(EdgeSettings { max_message_size: 300_000, ..quick() }, limits(), &[]).await;
    let mut client = server.connect().await;
    let message = |length: u32| Message::Binary((0..length).map(|at| (at % 251) as u8).collect());
    for lengths in [[300_000, 1], [1, 130_000], [130_001, 130_002]] {
        client.feed(Message::Ping("ping".into())).await.unwrap();
        client.feed(message(lengths[0])).await.unwrap();
        client.send(message(lengths[1])).await.unwrap();
        while !client.next().await.unwrap().unwrap().is_pong() {}
        for length in lengths {
            assert!(next(&mut client).await == message(length), "{length}");
        }
    }
}

#[tokio::test]
async fn a_message_of_exactly_the_limit_passes_and_a_longer_one_closes() {
    let server = serve(EdgeSettings { max_message_size: 100_000, ..quick() }, limits(), &[]).await;
    let mut client = server.connect().await;
    let longest = Message::Binary(vec![7; 100_000].into());
    client.send(longest.clone()).await.unwrap();
    assert_eq!(next(&mut client).await, longest);
    client.send(Message::Binary(vec![7; 100_001].into())).await.unwrap();
    assert_eq!(close_of(&mut client).await, closed(1009, "message too big"));
    assert_eq!(server.closed("too_big"), 1);
    assert_eq!(server.edge.metrics.refusal_log.since_last_line("RELAY_MAX_MESSAGE_SIZE"), 1);
}

#[tokio::test]
async fn a_protocol_that_rejects_a_message_for_its_length_reports_the_setting() {
    let mut server = server().await;
    let (mut client, session) = server.session().await;
    session.outbox.close(1009, "message too big");
    assert_eq!(close_of(&mut client).await, closed(1009, "message too big"));
    assert_eq!(server.closed("too_big"), 1);
    assert_eq!(server.edge.metrics.refusal_log.since_last_line("RELAY_MAX_MESSAGE_SIZE"), 1);
}

async fn close_code_after(server: &Server, bytes: &[u8]) -> u16 {
    let mut stream = raw_websocket(server).await;
    stream.write_all(bytes).await.unwrap();
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).await.unwrap();
    assert_eq!(answer[0], 0x88, "a close frame: {answer:?}");
    u16::from_be_bytes([answer[2], answer[3]])
}

#[tokio::test]
async fn each_protocol_error_has_its_close_code() {
    let server = server().await;
    let unmasked = [0x81, 2, b'h', b'i'];
    assert_eq!(close_code_after(&server, &unmasked).await, 1002);
    assert_eq!(close_code_after(&server, &[0xff; 64]).await, 1002);
    let invalid_utf8 = [0x81, 0x82, 0, 0, 0, 0, 0xff, 0xfe];
    assert_eq!(close_code_after(&server, &invalid_utf8).await, 1007);
    server.until(|edge| edge.metrics.edge.websockets.get() == 0).await;
}

#[tokio::test]
async fn a_ping_is_answered_with_its_payload() {
    let server = server().await;
    let mut client = server.connect().await;
    client.send(Message::Ping(vec![1, 2, 3].into())).await.unwrap();
    assert_eq!(client.next().await.unwrap().unwrap(), Message::Pong(vec![1, 2, 3].into()));
}

#[tokio::test]
async fn the_last_of_many_pings_is_answered() {
    let server = server().await;
    let mut stream = raw_websocket(&server).await;
    let mut sent = [&b"\x89\xfd\0\0\0\0"[..], &[7; 125]].concat().repeat(20);
    sent.extend(b"\x89\x81\0\0\0\0!");
    stream.write_all(&sent).await.unwrap();
    let mut answer = Vec::new();
    let reading = async {
        while !answer.ends_with(b"\x8a\x01!") {
            answer.push(stream.read_u8().await.unwrap());
        }
    };
    tokio::time::timeout(Duration::from_secs(20), reading).await.expect("the last pong is held back");
}

#[tokio::test]
async fn a_close_after_many_pings_is_sent() {
    let server = server().await;
    let mut stream = raw_websocket(&server).await;
    let mut sent = [&b"\x89\xfd\0\0\0\0"[..], &[7; 125]].concat().repeat(20);
    // The relay closes while it reads this frame, which is not masked. The pongs still wait then.
    sent.extend(b"\x81\x02hi");
    stream.write_all(&sent).await.unwrap();
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).await.unwrap();
    assert!(answer.ends_with(b"\x88\x10\x03\xeaprotocol error"), "{answer:?}");
}

#[tokio::test]
async fn a_client_that_closes_after_many_pings_gets_the_whole_message() {
    const LENGTH: usize = 48 << 20;
    // A ping is due at the next tick. After the client's close, none can be sent.
    let settings = EdgeSettings { send_queue_bytes: 64 << 20, ping_interval: Duration::ZERO, ..quick() };
    let mut server = serve(settings, limits(), &[]).await;
    let mut stream = raw_websocket(&server).await;
    let session = server.sessions.recv().await.unwrap();
    session.outbox.push(Outgoing::Binary(vec![0; LENGTH].into())).unwrap();
    server.until(|edge| edge.metrics.edge.queued_bytes.get() > 0).await;
    let mut sent = [&b"\x89\xfd\0\0\0\0"[..], &[7; 125]].concat().repeat(20);
    sent.extend(b"\x88\x80\0\0\0\0");
    stream.write_all(&sent).await.unwrap();
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).await.unwrap();
    assert!(answer.len() > LENGTH && answer.ends_with(b"\x88\0"), "{} bytes", answer.len());
}

#[tokio::test]
async fn a_slow_reader_is_cut_off_and_others_go_on() {
    let settings = EdgeSettings { send_queue_bytes: 1 << 20, ..quick() };
    let mut server = serve(settings, limits(), &[]).await;
    let (_slow, session) = server.session().await;
    let (mut quick, _) = server.session().await;
    let block = Outgoing::Binary(vec![0; 64 * 1024].into());
    while session.outbox.push(block.clone()).is_ok() {
        tokio::task::yield_now().await;
    }
    server.until(|edge| edge.metrics.edge.websockets.get() == 1).await;
    assert_eq!(server.closed("slow_reader"), 1);
    assert_eq!(server.edge.metrics.edge.queued_bytes.get(), 0);
    quick.send("still here".into()).await.unwrap();
    assert_eq!(next(&mut quick).await, Message::Text("still here".into()));
}

#[tokio::test]
async fn a_reader_that_takes_nothing_is_cut_off_in_time() {
    let settings = EdgeSettings { send_queue_bytes: 64 << 20, write_timeout: Duration::from_millis(100), ..quick() };
    let mut server = serve(settings, limits(), &[]).await;
    let (_stuck, session) = server.session().await;
    session.outbox.push(Outgoing::Binary(vec![0; 48 << 20].into())).unwrap();
    server.until(|edge| edge.metrics.edge.websockets.get() == 0).await;
    // The kernel's time-out (TCP_USER_TIMEOUT) may end the connection first.
    assert!(session.outbox.is_closed());
}

#[cfg(target_os = "linux")]
#[tokio::test(start_paused = true)]
async fn a_client_is_not_silent_while_the_kernel_still_sends_it_a_long_message() {
    const LENGTH: usize = 512 << 10;
    let settings = EdgeSettings { write_timeout: Duration::from_secs(600), ..EdgeSettings::default() };
    let (clock, mut server) = serve_with_clock(settings).await;
    let (mut slow, session) = server.session().await;
    // The sender's kernel takes all of it, and that of the client only a part.
    session.outbox.push(Outgoing::Binary(vec![0; LENGTH].into())).unwrap();
    // A client that connects later is cut for its silence first.
    let (_silent, later) = server.silent_session().await;
    clock.expires(server.edge.settings.silence_timeout, || later.outbox.is_closed()).await;
    assert!(!session.outbox.is_closed());
    assert_eq!(next(&mut slow).await.len(), LENGTH);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_the_relay_does_not_read_is_neither_silent_nor_idle() {
    let short = Duration::from_secs(5);
    let settings = EdgeSettings { send_queue_bytes: 64 << 20, ..EdgeSettings::default() };
    for settings in [
        EdgeSettings { silence_timeout: short, ..settings.clone() },
        EdgeSettings { idle_timeout: short, ..settings.clone() },
    ] {
        let (clock, mut server) = serve_with_clock(settings).await;
        let (_slow, session) = server.session().await;
        let block = Outgoing::Binary(vec![0; 64 << 10].into());
        (0..768).for_each(|_| session.outbox.push(block.clone()).unwrap());
        server.until(|edge| edge.metrics.edge.queued_bytes.get() > 0).await;
        let (_silent, later) = server.silent_session().await;
        clock.expires(short, || later.outbox.is_closed()).await;
        clock.pass(server.edge.settings.close_timeout).await;
        assert!(!session.outbox.is_closed());
    }
}

#[tokio::test]
async fn a_connection_that_is_cut_while_it_can_write_nothing_ends_at_once() {
    // With this tick, no timer wakes the connection.
    let settings =
        EdgeSettings { tick: Duration::from_secs(3600), send_queue_bytes: 64 << 20, ..EdgeSettings::default() };
    let mut server = serve(settings, limits(), &[]).await;
    let (_stuck, session) = server.session().await;
    let block = Outgoing::Binary(vec![0; 64 << 10].into());
    (0..768).for_each(|_| session.outbox.push(block.clone()).unwrap());
    server.until(|edge| edge.metrics.edge.queued_bytes.get() > 0).await;
    session.outbox.cut("test");
    server.until(|edge| edge.metrics.edge.websockets.get() == 0).await;
    assert_eq!(server.closed("test"), 1);
}

#[tokio::test]
async fn work_in_the_background_delays_no_other_message() {
    let mut server = server().await;
    let (mut client, session) = server.session().await;
    client.send("later".into()).await.unwrap();
    client.send("after".into()).await.unwrap();
    assert_eq!(next(&mut client).await, Message::Text("after".into()));
    session.release.send(()).unwrap();
    assert_eq!(next(&mut client).await, Message::Text("late".into()));
}

#[tokio::test]
async fn a_waiting_protocol_holds_back_the_next_message_while_writing_goes_on() {
    let mut server = server().await;
    let (mut client, session) = server.session().await;
    client.send("wait".into()).await.unwrap();
    client.send("after".into()).await.unwrap();
    for n in 0..3 {
        session.outbox.text(n.to_string()).unwrap();
        assert_eq!(next(&mut client).await, Message::Text(n.to_string().into()));
    }
    session.release.send(()).unwrap();
    assert_eq!(next(&mut client).await, Message::Text("after".into()));
}

#[tokio::test]
async fn a_close_comes_after_the_queued_messages() {
    let mut server = server().await;
    let (mut client, _) = server.session().await;
    client.send("last words".into()).await.unwrap();
    client.send("bye".into()).await.unwrap();
    client.send("unheard".into()).await.unwrap();
    assert_eq!(next(&mut client).await, Message::Text("last words".into()));
    assert_eq!(close_of(&mut client).await, closed(4000, "as you wish"));
    drop(client);
    let (mut client, session) = server.session().await;
    session.outbox.text("moving").unwrap();
    session.outbox.close(1012, "service restart");
    assert_eq!(next(&mut client).await, Message::Text("moving".into()));
    assert_eq!(close_of(&mut client).await, closed(1012, "service restart"));
    assert!(matches!(client.next().await, None | Some(Err(Error::ConnectionClosed))));
    server.until(|edge| edge.metrics.edge.websockets.get() == 0).await;
    assert_eq!((server.closed("protocol"), server.closed("restart")), (1, 1));
}

#[tokio::test]
async fn a_client_that_sends_on_after_a_close_gets_the_queued_messages_and_the_close() {
    /// In either direction, the buffers of the sockets hold less.
    const BLOCKS: usize = 768;
    let settings = EdgeSettings { send_queue_bytes: 128 << 20, messages_per_minute: NonZeroU32::new(1), ..quick() };
    let mut server = serve(settings, limits(), &[]).await;
    let (mut client, session) = server.session().await;
    let block = bytes::Bytes::from(vec![0; 64 << 10]);
    (0..BLOCKS).for_each(|_| session.outbox.push(Outgoing::Binary(block.clone())).unwrap());
    for _ in 0..2 {
        client.send(Message::Ping(bytes::Bytes::new())).await.unwrap();
    }
    server.until(|_| server.closed("rate_limit") == 1).await;
    // The services do not know of this close, and go on. These messages are not sent.
    (0..2 * BLOCKS).for_each(|_| session.outbox.push(Outgoing::Binary(block.clone())).unwrap());
    for _ in 0..BLOCKS {
        client.send(Message::Binary(block.clone())).await.unwrap();
    }
    for _ in 0..BLOCKS {
        assert!(next(&mut client).await.is_binary());
    }
    assert_eq!(close_of(&mut client).await, closed(1008, "rate limit"));
}

#[tokio::test]
async fn a_client_over_its_rate_limit_is_closed() {
    let settings = EdgeSettings { messages_per_minute: NonZeroU32::new(3), ..quick() };
    let server = serve(settings, limits(), &[]).await;
    let mut client = server.connect().await;
    for n in 0..4 {
        client.send(Message::Text(n.to_string().into())).await.unwrap();
    }
    for n in 0..3 {
        assert_eq!(next(&mut client).await, Message::Text(n.to_string().into()));
    }
    assert_eq!(close_of(&mut client).await, closed(1008, "rate limit"));
    assert_eq!(server.closed("rate_limit"), 1);
    assert_eq!(server.edge.metrics.refusal_log.since_last_line("RELAY_CONNECTION_RATE_LIMIT"), 1);
}

#[tokio::test(start_paused = true)]
async fn an_idle_connection_is_closed_with_a_reason() {
    let settings = EdgeSettings { silence_timeout: Duration::from_secs(3600), ..EdgeSettings::default() };
    let (clock, mut server) = serve_with_clock(settings).await;
    let (mut client, session) = server.session().await;
    clock.expires(server.edge.settings.idle_timeout, || session.outbox.is_closed()).await;
    assert_eq!(close_of(&mut client).await, closed(1000, "Idle timeout"));
    assert_eq!(server.closed("idle"), 1);
}

#[tokio::test(start_paused = true)]
async fn a_silent_client_is_pinged_and_then_cut() {
    let (clock, mut server) = serve_with_clock(EdgeSettings::default()).await;
    let (mut stream, session) = server.silent_session().await;
    clock.expires(server.edge.settings.silence_timeout, || session.outbox.is_closed()).await;
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).await.unwrap();
    assert_eq!(answer, [0x89, 0], "one ping, then the end");
    assert_eq!(server.closed("silent"), 1);
}

#[tokio::test(start_paused = true)]
async fn messages_that_wait_after_a_pause_of_the_node_are_read() {
    let (_clock, server) = serve_with_clock(EdgeSettings::default()).await;
    let mut client = server.connect().await;
    client.send("before".into()).await.unwrap();
    assert_eq!(next(&mut client).await, Message::Text("before".into()));
    client.send("meanwhile".into()).await.unwrap();
    // To the server, a single jump of the clock is a pause.
    tokio::time::advance(server.edge.settings.silence_timeout).await;
    assert_eq!(next(&mut client).await, Message::Text("meanwhile".into()));
}

#[tokio::test(start_paused = true)]
async fn only_a_client_that_does_not_answer_a_probe_is_cut() {
    let (clock, mut server) = serve_with_clock(EdgeSettings::default()).await;
    let (mut client, lively) = server.session().await;
    let (mut dead, probed) = server.silent_session().await;
    lively.outbox.probe();
    assert_eq!(client.next().await.unwrap().unwrap(), Message::Ping(bytes::Bytes::new()));
    client.send("here".into()).await.unwrap();
    assert_eq!(next(&mut client).await, Message::Text("here".into()));
    probed.outbox.probe();
    clock.expires(server.edge.settings.probe_timeout, || probed.outbox.is_closed()).await;
    let mut answer = Vec::new();
    dead.read_to_end(&mut answer).await.unwrap();
    assert_eq!(answer, [0x89, 0], "one ping, then the end");
    assert_eq!(server.closed("silent"), 1);
    client.send("still here".into()).await.unwrap();
    assert_eq!(next(&mut client).await, Message::Text("still here".into()));
}

#[tokio::test(start_paused = true)]
async fn a_close_that_is_not_answered_ends_anyway() {
    let (clock, mut server) = serve_with_clock(EdgeSettings::default()).await;
    let (_deaf, session) = server.silent_session().await;
    session.outbox.close(1000, "done");
    clock.expires(server.edge.settings.close_timeout, || server.edge.metrics.edge.websockets.get() == 0).await;
    assert_eq!(server.closed("normal"), 1);
}

#[test]
fn the_task_of_a_websocket_is_small() {
    let bytes = size_of::<socket::Socket>();
    println!("Socket: {bytes} bytes");
    assert!(bytes <= 896, "{bytes} bytes");
}
