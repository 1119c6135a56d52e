//! The responses that a vault sends on its socket: checks them, passes them on, and acknowledges them.

use std::sync::Arc;

use tokio_tungstenite::tungstenite::Utf8Bytes;

use super::VaultSocket;
use crate::answers::NotTaken;
use crate::frames;
use crate::refusal::Limit;
use crate::state::{AnswerVerdict, Context, VaultState};
use waystation_domain::clock::Millis;
use waystation_domain::ids::{RequestId, VaultId};
use waystation_platform::time;
use waystation_runtime::budget::Direction;
use waystation_runtime::protocol::Step;
use waystation_wire::dcp::fields::Fields;
use waystation_wire::dcp::frame::{self, Frame};
use waystation_wire::dcp::registration::{has_proof, without_proof};

impl VaultSocket {
    pub(super) fn response(self: &Arc<Self>, payload: &str) -> Step {
        let fields = Fields::parse(payload.as_bytes());
        let request = fields.as_ref().and_then(|fields| fields.text("request_id"));
        let content = fields.as_ref().and_then(|fields| fields.raw("encrypted_payload"));
        let (Some(request), Some(_)) = (request, content.filter(|content| is_truthy(content.get()))) else {
            self.send_error("RELAY_INVALID_ENVELOPE", "Invalid response envelope");
            return Step::Continue;
        };
        // A vault that polls too may write all its responses alike.
        let vault = self.vault.lock().clone();
        match fields.as_ref().zip(vault).filter(|(fields, vault)| has_proof(fields, vault.as_str())) {
            Some((fields, _)) => self.answer(&request, &without_proof(fields)),
            None => self.answer(&request, payload),
        }
    }

    /// Handles a valid response to the request of this id.
    pub(super) fn answer(self: &Arc<Self>, request: &str, payload: &str) -> Step {
        let request = RequestId::from(request);
        let now = time::now();
        let answer = frame::write("response", payload, now);
        let Some(vault) = self.vault.lock().clone() else {
            self.acknowledge(&request, Err(NotTaken::Unknown), now);
            return Step::Continue;
        };
        if self.parts.flow_control.try_pass(&vault, &request, answer.len()) {
            return self.pass_on(vault, request, answer, now);
        }
        let (socket, permit) = (self.clone(), self.outbox.account().charge(Direction::Incoming, answer.len()));
        Step::Wait(Box::pin(async move {
            socket.parts.flow_control.reserve(&vault, &request, answer.len()).await;
            if let Step::Wait(forwarding) = socket.pass_on(vault, request, answer, time::now()) {
                forwarding.await;
            }
            drop(permit);
        }))
    }

    /// Keeps an answer, sends it towards its agent, and acknowledges it.
    fn pass_on(self: &Arc<Self>, vault: VaultId, request: RequestId, answer: Utf8Bytes, now: Millis) -> Step {
        let handle = |state: &mut VaultState, context: &mut Context<'_>| {
            state.is_registered(self.number).then(|| state.handle_vault_answer(&request, answer.clone(), context))
        };
        let vaults = &self.parts.vaults;
        match vaults.get(vault.as_str()).and_then(|state| vaults.run(&state, now, handle)) {
            Some(AnswerVerdict::Stored) => self.acknowledge(&request, Ok(()), now),
            Some(AnswerVerdict::Stray) => {
                self.acknowledge(&request, Ok(()), now);
                vaults.offer_stray(frames::offer(&vault, &request, &answer));
            }
            // Another key owns the vault's name now.
            None => self.acknowledge(&request, Err(NotTaken::Unknown), now),
            Some(verdict) => {
                let socket = self.clone();
                return Step::Wait(Box::pin(async move {
                    let taken = socket.parts.answers.route(&vault, &request, answer, verdict).await;
                    socket.acknowledge(&request, taken, time::now());
                }));
            }
        }
        Step::Continue
    }

    /// Rejects a message above the operator's limit. If it answers a request, only that request ends. If the connection
    /// were closed, the vault would get a read again, give the same answer, and lose the next connection too.
    pub(super) fn reject_oversized(&self, message: &[u8]) -> Step {
        let response = Frame::parse(message).filter(|frame| frame.kind == "response").and_then(|frame| frame.payload);
        let fields = response.and_then(|payload| Fields::parse(payload.get().as_bytes()));
        let request = fields.as_ref().and_then(|fields| fields.text("request_id"));
        let (Some(vault), Some(request)) = (self.registered(), request) else {
            return Step::Close(1009, "message too big");
        };
        self.parts.context.metrics.refusal_log.log(&Limit::MessageSize, None);
        let request = RequestId::from(&*request);
        self.parts.vaults.with_known(vault.as_str(), |state, context| state.handle_oversized_answer(&request, context));
        self.send_error("RELAY_INVALID_ENVELOPE", "Response too large");
        Step::Continue
    }

    /// Tells the vault whether its answer is stored.
    fn acknowledge(&self, request: &RequestId, taken: Result<(), NotTaken>, now: Millis) {
        match taken {
            Ok(()) => self.outbox.acknowledge(frame::stored(request.as_str(), now)).unwrap_or_default(),
            Err(why) => self.send_error(why.code(), &why.to_string()),
        }
    }
}

/// Whether JavaScript treats this JSON value as true.
fn is_truthy(json: &str) -> bool {
    !matches!(json, "null" | "false" | "0" | "\"\"" | "-0" | "0.0")
}
