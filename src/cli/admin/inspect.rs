//! `waystation admin inspect`: prints what all regions have for one user, as labelled lines or as JSON.
//!
//! A line says "none" only if everybody has answered.

use super::incidents::remaining_time;
use super::print::{ago, bytes, duration, printable};
use super::{AdminCli, print_json, undone};
use waystation_admin::proto::{
    BlockInfo, InspectRequest, InspectResponse, InspectedStore, KeyBinding, PushTarget, SenderRefusal, UserSession,
    WaitingMail,
};
use waystation_domain::clock::Millis;
use waystation_domain::text::{counted, counted_doing};
use waystation_platform::time;

impl AdminCli {
    pub(super) async fn inspect(&mut self, request: InspectRequest) -> anyhow::Result<()> {
        let has_sender = !request.from.is_empty();
        let found = self.client.inspect(request).await?.into_inner();
        if self.json {
            print_json(&found)?;
        } else {
            for (label, lines) in sections(&found, has_sender) {
                for (number, line) in lines.iter().enumerate() {
                    say!("{:<11} {}", if number == 0 { label } else { "" }, printable(line));
                }
            }
        }
        undone::check_nodes(&found.failures, "the user may have more at these, which have not answered in full")
    }
}

fn sections(found: &InspectResponse, has_sender: bool) -> Vec<(&'static str, Vec<String>)> {
    let or = |mut lines: Vec<String>, nothing: &str| {
        if lines.is_empty() {
            let is_complete = found.failures.is_empty();
            lines.push(if is_complete { nothing } else { "unknown: none at those that have answered" }.to_owned());
        }
        lines
    };
    let mail = || found.stores.iter().flat_map(|store| store.mailboxes.iter().map(move |mail| (store, mail)));
    let waiting = mail().filter(|(_, mail)| mail.blobs > 0).map(|(store, mail)| describe_mail(store, mail));
    let deleted = counted(sum(mail().map(|(_, mail)| mail.deleted)), "messages");
    let stores = counted(found.stores.len(), "stores");
    let mut sections = vec![
        ("keys", or(found.bindings.iter().map(describe_binding).collect(), "none is bound to this id")),
        ("sessions", or(found.sessions.iter().map(describe_session).collect(), "none")),
        ("waiting", or(waiting.collect(), &format!("nothing waits in {stores}"))),
        ("deleted", vec![format!("{deleted} acknowledged or purged lately")]),
        ("sent", or(found.stores.iter().filter_map(describe_sent).collect(), "nothing that still waits")),
        ("push", or(found.pushes.iter().map(describe_push).collect(), "no subscription")),
        ("refusals", or(found.refusals.iter().map(describe_refusal).collect(), "none")),
        ("blocks", or(found.blocks.iter().map(describe_block).collect(), "none")),
    ];
    if has_sender {
        let mut lines = Vec::from_iter(found.sender_blocks.iter().map(describe_block));
        for refusal in found.refusals.iter().filter(|refusal| refusal.is_sender) {
            let fate =
                if refusal.muted { "is muted, so it causes no push" } else { "is refused, so its blobs are dropped" };
            lines.push(fate.to_owned());
        }
        let blobs = sum(mail().map(|(_, mail)| mail.from_sender));
        lines.extend((blobs > 0).then(|| counted_doing(blobs, "blobs of this sender", "wait")));
        sections
            .push(("sender", or(lines, "is not refused or blocked, and no waiting blob is under its key or subject")));
    }
    sections
}

/// A federated cluster may report any number.
fn sum(numbers: impl Iterator<Item = u64>) -> u64 {
    numbers.fold(0, u64::saturating_add)
}

fn place(store: &InspectedStore) -> String {
    format!("at {} in {}", store.store_id, store.region)
}

fn describe_binding(KeyBinding { kind, name, key, since_ms }: &KeyBinding) -> String {
    let owner = if name == key { "its own key".to_owned() } else { format!("the key {key}") };
    format!("{kind} {name}, bound to {owner} for {}", ago(*since_ms))
}

fn describe_session(UserSession { region, node_id, session, .. }: &UserSession) -> String {
    let session = session.clone().unwrap_or_default();
    let from = if session.address.is_empty() { String::new() } else { format!(" from {}", session.address) };
    let proof = if session.proven { "proven" } else { "without a proof" };
    format!("{} at {node_id} in {region}{from}, {proof}, as {}", session.id, session.name)
}

fn describe_mail(store: &InspectedStore, mail: &WaitingMail) -> String {
    let (blobs, size, age) = (counted(mail.blobs, "blobs"), bytes(mail.bytes), ago(mail.oldest_ms));
    let unacknowledged = match mail.delivered {
        0 => String::new(),
        delivered => format!(", {delivered} delivered and not acknowledged"),
    };
    let device = if mail.of_device { "a device of " } else { "" };
    format!("{blobs} ({size}) {}, the oldest for {age}{unacknowledged}, to {device}{}", place(store), mail.mailbox)
}

fn describe_sent(store: &InspectedStore) -> Option<String> {
    let Some(sent) = store.sent else {
        return Some(format!("unknown {}, which is too large to count at each call: see --count-sent", place(store)));
    };
    let text = format!("{} ({}) {}", counted(sent.blobs, "blobs"), bytes(sent.bytes), place(store));
    match sent.counted_ms {
        0 => (sent.blobs > 0).then_some(text),
        at => Some(format!("about {text}, as counted {} ago: see --count-sent", ago(at))),
    }
}

fn describe_push(PushTarget { name, service, expires_ms }: &PushTarget) -> String {
    format!("through {service}, for another {}, to {name}", duration(Millis(*expires_ms).since(time::now())))
}

fn describe_refusal(refusal: &SenderRefusal) -> String {
    let verb = if refusal.muted { "muted" } else { "refused" };
    let sender = if refusal.sender_id.is_empty() { "a sender" } else { &refusal.sender_id };
    format!("{verb} {sender} {} ago", ago(refusal.since_ms))
}

fn describe_block(block: &BlockInfo) -> String {
    let reason = if block.reason.is_empty() { String::new() } else { format!(": {}", block.reason) };
    format!("{} {} is blocked {}, by {}{reason}", block.kind, block.name, remaining_time(block), block.author)
}
