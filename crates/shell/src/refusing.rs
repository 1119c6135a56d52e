//! The options of `receive` with which a mailbox's owner refuses senders at the relay, lists them, and undoes that.

use std::collections::HashSet;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::Context;
use serde_json::json;

use super::args::Refuse;
use super::output::rfc3339;
use super::process::print_line;
use waystation_client::advanced::{BlobId, Event, RefusedSender, Request};
use waystation_client::{ClientId, Error, Inbox, Reason};

/// Most refusals that wait for the relay's answer. They count against the rate limit, which a flood of new keys would
/// otherwise use up. A sender who is passed over is refused at its next blob. One whose id is given never is passed
/// over.
const MAX_PENDING: usize = 16;

/// Most times that the backlog is fetched again to find further senders of unreadable blobs.
const MAX_ROUNDS: u32 = 8;

/// The refusals of one run of `receive --refuse`.
pub(super) struct Refusing {
    wanted: Vec<Refuse>,
    /// Whether a refusal covers all keys of the sender's user.
    whole_user: bool,
    /// The senders whose refusal is unanswered. `None` stands for the sender of an unreadable blob.
    pending: HashSet<Option<ClientId>>,
    /// The wishes that have neither led to a refusal nor been reported as failed.
    unmatched: Vec<Refuse>,
    /// The latest reason why a sender cannot be refused at all.
    failure: Option<String>,
    /// The number of unreadable blobs that were left at the relay. Only the relay knows whether they are from the
    /// sender who is being refused, so those that outlast the refusal are fetched again.
    left: usize,
    /// `None` if the command follows its mailbox, and so gets another chance at each sender's next blob.
    rounds_left: Option<u32>,
    awaits_list: bool,
    has_passed_over: bool,
    has_failed: bool,
}

impl Refuse {
    fn names(self, from: Option<ClientId>) -> bool {
        match self {
            Self::Sender(sender) => from == Some(sender),
            Self::Others => from.is_some(),
            Self::Unreadable => from.is_none(),
        }
    }
}

impl Refusing {
    /// Asks for the list of refused senders if the user names one, who may be refused already.
    pub(super) fn new(wanted: Vec<Refuse>, follows: bool, inbox: &mut Inbox) -> Self {
        let is_sender = |refuse: &Refuse| matches!(refuse, Refuse::Sender(_));
        let awaits_list = wanted.iter().any(is_sender);
        if awaits_list {
            inbox.ask(Request::List);
        }
        Self {
            // For a follower, the other wishes are rules for whoever may come.
            unmatched: wanted.iter().copied().filter(|refuse| is_sender(refuse) || !follows).collect(),
            wanted,
            whole_user: false,
            pending: HashSet::new(),
            failure: None,
            left: 0,
            rounds_left: (!follows).then_some(MAX_ROUNDS),
            awaits_list,
            has_passed_over: false,
            has_failed: false,
        }
    }

    pub(super) fn of_whole_users(self, whole_user: bool) -> Self {
        Self { whole_user, ..self }
    }

    /// Takes the list of the senders who were refused before this run.
    pub(super) fn listed(&mut self, senders: &[RefusedSender]) {
        let is_listed = |id: &ClientId| senders.iter().any(|it| !it.muted && it.sender_id == Some(id.to_string()));
        self.unmatched.retain(|refuse| !matches!(refuse, Refuse::Sender(id) if is_listed(id)));
        self.awaits_list = false;
    }

    /// Deletes a blob that is not taken, and has the relay refuse its sender, if the user has asked for that. `from` is
    /// `None` if the blob is unreadable. Returns whether the blob is dealt with.
    pub(super) fn deal_with(&mut self, inbox: &mut Inbox, blob: BlobId, from: Option<ClientId>) -> bool {
        let is_named = self.wanted.iter().any(|refuse| refuse.names(from));
        let has_room =
            self.pending.len() < MAX_PENDING || from.is_some_and(|id| self.wanted.contains(&Refuse::Sender(id)));
        if is_named && !self.has_failed && has_room && self.pending.insert(from) {
            inbox.ask(if self.whole_user { Request::RefuseUser(blob, from) } else { Request::Refuse(blob, from) });
        } else if is_named && !self.has_failed && from.is_none() && self.rounds_left > Some(0) {
            self.left += 1;
        } else if is_named {
            self.has_passed_over |= from.is_none() || !self.pending.contains(&from);
            inbox.delete(blob);
        }
        is_named
    }

    /// Deletes the blob of an answered refusal, and describes a failure that [`Refusing::shortfalls`] will not report.
    /// After one such as a full list, no further sender is refused.
    pub(super) fn answered(
        &mut self,
        inbox: &mut Inbox,
        blob: BlobId,
        from: Option<ClientId>,
        failure: Option<Error>,
    ) -> Option<String> {
        self.pending.remove(&from);
        let reason = failure.as_ref().and_then(Error::reason).cloned();
        // The blob may have gone with those of a sender who was refused a moment ago.
        if reason == Some(Reason::NotFound) {
            inbox.delete(blob);
            return None;
        }
        self.unmatched.retain(|refuse| !refuse.names(from));
        // Without the blob, a later run could not refuse its sender.
        if reason == Some(Reason::Unavailable) {
            return failure.map(|cause| format!("a sender cannot be refused yet: {cause}"));
        }
        inbox.delete(blob);
        let cause = failure?;
        self.has_failed |= reason != Some(Reason::Anonymous);
        let failure = format!("a sender cannot be refused, so only its messages are deleted: {cause}");
        if self.rounds_left.is_none() {
            return Some(failure);
        }
        self.failure = Some(failure);
        None
    }

    /// Describes the refusals that the user has asked for and not got.
    pub(super) fn shortfalls(&self) -> impl Iterator<Item = String> {
        let unmatched = self.unmatched.iter().map(|refuse| {
            let whom = match refuse {
                Refuse::Sender(id) => id.to_string(),
                Refuse::Others => "others".to_owned(),
                Refuse::Unreadable => "unreadable".to_owned(),
            };
            format!("--refuse {whom} has refused nobody, because that takes a message that is still waiting")
        });
        let has_passed_over = self.rounds_left.is_some() && (self.has_passed_over || self.left > 0);
        let passed_over = has_passed_over.then(|| "some senders were not refused, and can write again".to_owned());
        unmatched.chain(self.failure.clone()).chain(passed_over)
    }

    pub(super) fn is_settled(&self) -> bool {
        self.pending.is_empty() && !self.awaits_list
    }

    /// Returns true once when the unreadable blobs that were left at the relay are due to be fetched again.
    pub(super) fn may_refetch(&mut self) -> bool {
        let is_due = self.left > 0 && self.is_settled();
        if is_due {
            (self.left, self.rounds_left) = (0, self.rounds_left.map(|rounds| rounds - 1));
        }
        is_due
    }
}

/// Undoes the refusals with these ids, and then prints the list if `lists` is set.
pub(super) async fn manage(mut inbox: Inbox, allow: Vec<String>, lists: bool, json: bool) -> anyhow::Result<()> {
    for id in allow {
        answer(&mut inbox, Request::Allow(id.clone())).await.with_context(|| format!("cannot allow {id}"))?;
    }
    if lists {
        let senders = answer(&mut inbox, Request::List).await.context("cannot list the refused senders")?;
        senders.iter().for_each(|sender| print(sender, json));
    }
    Ok(inbox.close().await?)
}

async fn answer(inbox: &mut Inbox, request: Request) -> anyhow::Result<Vec<RefusedSender>> {
    inbox.ask(request);
    loop {
        if let Event::Answer((_, result)) = inbox.next_event().await? {
            return Ok(result?);
        }
    }
}

fn print(RefusedSender { id, sender_id, since_ms, muted }: &RefusedSender, json: bool) {
    let since = rfc3339(UNIX_EPOCH + Duration::from_millis(*since_ms));
    if json {
        print_line(format_args!("{}", json!({ "id": id, "from": sender_id, "since": since, "muted": muted })));
    } else {
        let (state, from) = (if *muted { "muted" } else { "refused" }, sender_id.as_deref().unwrap_or("unreadable"));
        print_line(format_args!("{id}  {state} since {since}  {from}"));
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use waystation_client::{Client, Identity, Options};

    /// The tests never wait for an event, so this client does not connect and no relay answers.
    pub fn idle_client() -> Client {
        Client::new(Identity::from_seed([1; 32]).unwrap(), Options::new(["ws://localhost"]).unwrap())
    }

    #[tokio::test]
    async fn a_flood_of_keys_waits_for_few_refusals_and_the_rest_are_refused_at_their_next_blob() {
        let mut inbox = idle_client().inbox();
        let mut refusing = Refusing::new(vec![Refuse::Others], false, &mut inbox);
        let blob: BlobId = "00000000-0000-7000-8000-000000000000".parse().unwrap();
        let senders: Vec<_> = (0..100).map(|number| Some(ClientId([number; 32]))).collect();
        for from in &senders {
            assert!(refusing.deal_with(&mut inbox, blob, *from));
        }
        for from in &senders[..MAX_PENDING] {
            assert!(!refusing.is_settled());
            refusing.answered(&mut inbox, blob, *from, None);
        }
        assert!(refusing.is_settled());
        assert!(refusing.shortfalls().all(|text| text.contains("not refused")) && refusing.shortfalls().count() == 1);

        assert!(refusing.deal_with(&mut inbox, blob, senders[MAX_PENDING]));
        refusing.answered(&mut inbox, blob, senders[MAX_PENDING], Some(Error::Refused(Reason::Unavailable.into())));
        assert!(refusing.deal_with(&mut inbox, blob, senders[MAX_PENDING]));
        assert!(!refusing.is_settled(), "a node that was away for a moment has ended all refusals");
        refusing.answered(&mut inbox, blob, senders[MAX_PENDING], Some(Error::Refused(Reason::TooManyRefused.into())));
        assert!(refusing.deal_with(&mut inbox, blob, senders[MAX_PENDING + 1]));
        assert!(refusing.is_settled(), "a sender was refused although the list is full");
    }
}
