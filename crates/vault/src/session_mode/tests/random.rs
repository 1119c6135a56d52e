//! Random runs: messages arrive in order whatever happens, and both endpoints agree in the end.

use proptest::prelude::*;

use super::*;

#[derive(Debug, Clone)]
enum Op {
    Register(usize, u64),
    Leave(usize, u64),
    Pair(usize),
    Accept(usize),
    Refuse(usize),
    VaultSend(usize),
    VaultClose(usize),
    AgentSend(usize),
    AgentClose(usize),
    Arrive(usize),
    Break,
    Full(bool),
}

fn ops() -> impl Strategy<Value = Vec<Op>> {
    let (node, socket, session) = (|| 0usize..2, || 1u64..4, || 0usize..6);
    let op = prop_oneof![
        2 => (node(), socket()).prop_map(|(node, socket)| Op::Register(node, socket)),
        1 => (node(), socket()).prop_map(|(node, socket)| Op::Leave(node, socket)),
        4 => node().prop_map(Op::Pair),
        6 => session().prop_map(Op::Accept),
        1 => session().prop_map(Op::Refuse),
        6 => session().prop_map(Op::VaultSend),
        1 => session().prop_map(Op::VaultClose),
        6 => session().prop_map(Op::AgentSend),
        1 => session().prop_map(Op::AgentClose),
        12 => node().prop_map(Op::Arrive),
        1 => Just(Op::Break),
        1 => any::<bool>().prop_map(Op::Full),
    ];
    prop::collection::vec(op, 1..120)
}

/// A session of a random run: the agent's node, and how many messages each side has sent.
struct Known {
    id: SessionId,
    node: usize,
    outbox: Outbox,
    received: Vec<Value>,
    vault_sent: u64,
    agent_sent: u64,
}

/// All sockets at which a vault may be registered: three on each of two nodes.
fn sockets() -> impl Iterator<Item = (usize, u64)> {
    (0..2).flat_map(|node| (1..4).map(move |socket| (node, socket)))
}

/// Asserts that the message numbers in `frames` are 1, 2, 3… up to `sent` at most, and that no frame follows `closed`.
fn assert_faithful(frames: &[&Value], sent: u64) {
    let numbers: Vec<_> = frames.iter().filter_map(|frame| frame["payload"].as_u64()).collect();
    assert!(
        numbers.iter().copied().eq(1..=numbers.len() as u64) && numbers.len() as u64 <= sent,
        "{numbers:?} of {sent}"
    );
    let end = frames.iter().position(|frame| frame["type"] == "closed");
    assert!(end.is_none_or(|end| end == frames.len() - 1), "{frames:?}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn messages_arrive_in_order_and_both_endpoints_agree_in_the_end(ops in ops()) {
        let mut net = Network::new();
        let mut vaults: HashMap<(usize, u64), (Outbox, Vec<Value>)> = HashMap::new();
        let mut sessions: Vec<Known> = Vec::new();
        for op in ops {
            match op {
                Op::Register(node, socket) => {
                    vaults.entry((node, socket)).or_insert_with(|| (net.register(node, socket, "v"), Vec::new()));
                }
                Op::Leave(node, socket) => {
                    net.on(node, |table, context| table.vaults.unregister(socket, "gone", context));
                    vaults.remove(&(node, socket));
                }
                Op::Pair(node) => {
                    let id = id(sessions.len() as u8);
                    let outbox = net.pair(node, id, "v");
                    sessions.push(Known { id, node, outbox, received: Vec::new(), vault_sent: 0, agent_sent: 0 });
                }
                Op::Arrive(node) => drop(net.arrive(node)),
                Op::Break => net.break_links(),
                Op::Full(full) => net.full = full,
                Op::Accept(at) | Op::Refuse(at) | Op::VaultSend(at) | Op::VaultClose(at)
                | Op::AgentSend(at) | Op::AgentClose(at) => {
                    // The newest sessions, because most older ones have ended.
                    let Some(known) = sessions.iter_mut().rev().nth(at) else { continue };
                    let id = known.id;
                    match op {
                        Op::AgentSend(_) => known.agent_sent += u64::from(net.agent_sends(known.node, id, known.agent_sent + 1)),
                        Op::AgentClose(_) => net.on(known.node, |table, context| table.agents.close(id, "gone", context)),
                        _ => for (node, socket) in sockets() {
                            match op {
                                Op::Accept(_) => drop(net.accept(node, socket, id)),
                                Op::Refuse(_) => drop(net.on(node, |t, c| t.vaults.refuse(socket, id, None, c))),
                                Op::VaultClose(_) => drop(net.on(node, |t, c| t.vaults.close(socket, id, c))),
                                _ => known.vault_sent += u64::from(net.vault_sends(node, socket, id, known.vault_sent + 1)),
                            }
                        },
                    }
                }
            }
        }
        net.full = false;
        for _ in 0..2 {
            net.compare();
            net.settle();
        }
        for (outbox, received) in vaults.values_mut() {
            received.extend(sent(outbox));
        }
        for known in &mut sessions {
            known.received.extend(sent(&known.outbox));
            assert_faithful(&known.received.iter().collect::<Vec<_>>(), known.vault_sent);
            for (_, received) in vaults.values() {
                let mine = |frame: &&Value| frame["session_id"] == known.id.to_string();
                assert_faithful(&received.iter().filter(mine).collect::<Vec<_>>(), known.agent_sent);
            }
            // Both endpoints are open, or neither is.
            let agent_open = net.agent_sends(known.node, known.id, 0);
            let vault_open = sockets().filter(|(node, socket)| net.vault_sends(*node, *socket, known.id, 0)).count();
            prop_assert_eq!(usize::from(agent_open), vault_open);
        }
        let open = sessions.iter().filter(|known| net.agent_sends(known.node, known.id, 0)).count();
        let counted: i64 = net.metrics.iter().map(|metrics| metrics.vault.sessions.get()).sum();
        prop_assert_eq!(counted, open as i64);
    }
}
