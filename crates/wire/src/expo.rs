//! Messages of Expo's push service: notifications to phones, the tickets in the response, and the receipts that later
//! say whether Apple or Google accepted them. See <https://docs.expo.dev/push-notifications/sending-notifications/>.

use std::collections::HashMap;

use bytes::Bytes;
use serde_json::{Value, json};

/// The app was removed from the phone, or its owner disabled notifications. Expo requires that senders stop using the
/// token.
pub const DEVICE_NOT_REGISTERED: &str = "DeviceNotRegistered";

/// One request had tokens of several projects, so Expo sent none of its notifications.
pub const SEVERAL_PROJECTS: &str = "PUSH_TOO_MANY_EXPERIENCE_IDS";

/// Expo's rate limit for this project is exceeded.
pub const TOO_MANY_REQUESTS: &str = "TOO_MANY_REQUESTS";

/// The label of all errors that are not in `ERRORS`.
pub const OTHER: &str = "other";

/// The errors in Expo's documentation and library: first those of tickets and receipts, then those of whole requests.
const ERRORS: [&str; 14] = [
    DEVICE_NOT_REGISTERED,
    "MessageTooBig",
    "MessageRateExceeded",
    "MismatchSenderId",
    "InvalidCredentials",
    "DeveloperError",
    "ExpoError",
    "ProviderError",
    SEVERAL_PROJECTS,
    "PUSH_TOO_MANY_NOTIFICATIONS",
    "PUSH_TOO_MANY_RECEIPTS",
    TOO_MANY_REQUESTS,
    "UNAUTHORIZED",
    "VALIDATION_ERROR",
];

/// Longest ticket id that is kept, in bytes. Real ones are UUIDs.
const MAX_TICKET_BYTES: usize = 64;

/// A notification to a phone.
#[derive(Debug, Clone, Copy)]
pub struct Notification<'a> {
    /// The vault on the phone.
    pub vault: &'a str,
    /// The request that waits for the owner's approval.
    pub request: &'a str,
    /// Seconds for which the notification may still be delivered.
    pub ttl: u64,
}

/// Expo's response to the notification for one token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ticket {
    /// Expo accepted the notification. The id finds its receipt; without an id there is none.
    Accepted(Option<String>),
    /// Expo rejected the notification with this error.
    Rejected(&'static str),
}

/// The error with which Expo rejected a whole request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PushError {
    /// Expo's name of the error.
    pub error: &'static str,
    /// The tokens of each project, if the error is [`SEVERAL_PROJECTS`].
    pub projects: Vec<Vec<String>>,
}

/// Makes the request that sends a notification to each of `tokens`. The `type` in its data is the one that DCP's own
/// relay sends.
#[must_use]
pub fn push_request(tokens: &[String], notification: Notification<'_>) -> Bytes {
    let message = |token: &String| {
        json!({
            "to": token,
            "title": "Approval requested",
            "body": "An agent is asking your vault.",
            "sound": "default",
            "priority": "high",
            "ttl": notification.ttl,
            "data": {"type": "approval_pending", "vault_id": notification.vault, "request_id": notification.request},
        })
    };
    Value::from_iter(tokens.iter().map(message)).to_string().into()
}

/// Reads the tickets, which are in the order of the notifications. A response that does not follow Expo's format has
/// none.
#[must_use]
pub fn tickets(answer: &[u8]) -> Vec<Ticket> {
    match data(answer) {
        Value::Array(tickets) => tickets.iter().map(ticket).collect(),
        // Expo may answer a single notification to a single token without an array.
        single @ Value::Object(_) => vec![ticket(&single)],
        _ => Vec::new(),
    }
}

fn ticket(of: &Value) -> Ticket {
    match error(of) {
        Some(error) => Ticket::Rejected(error),
        None => Ticket::Accepted(of["id"].as_str().filter(|id| id.len() <= MAX_TICKET_BYTES).map(str::to_owned)),
    }
}

/// Makes the request for the receipts of these tickets.
#[must_use]
pub fn receipts_request<'a>(tickets: impl Iterator<Item = &'a str>) -> Bytes {
    json!({"ids": tickets.collect::<Vec<_>>()}).to_string().into()
}

/// Reads receipts: the error of each, if any, by ticket id. Receipts that Expo does not have yet are missing.
#[must_use]
pub fn receipts(answer: &[u8]) -> HashMap<String, Option<&'static str>> {
    let Value::Object(receipts) = data(answer) else { return HashMap::new() };
    receipts.into_iter().map(|(ticket, receipt)| (ticket, error(&receipt))).collect()
}

/// Returns the member `data` of a successful response.
fn data(answer: &[u8]) -> Value {
    match serde_json::from_slice(answer) {
        Ok(Value::Object(mut members)) => members.remove("data").unwrap_or_default(),
        _ => Value::Null,
    }
}

/// Returns the error in a ticket or a receipt.
fn error(of: &Value) -> Option<&'static str> {
    (of["status"] == "error").then(|| known_error(&of["details"]["error"]))
}

/// Reads the error of a rejected request; `None` if the response has none.
#[must_use]
pub fn push_error(answer: &[u8]) -> Option<PushError> {
    let answer = serde_json::from_slice::<Value>(answer).ok()?;
    let first = answer["errors"].get(0)?;
    let tokens = |of: &Value| {
        let tokens = of.as_array().into_iter().flatten().filter_map(Value::as_str);
        tokens.map(str::to_owned).collect::<Vec<_>>()
    };
    let error = known_error(&first["code"]);
    let projects = first["details"].as_object().filter(|_| error == SEVERAL_PROJECTS);
    Some(PushError { error, projects: projects.into_iter().flat_map(|of| of.values().map(tokens)).collect() })
}

/// Returns the known error with that name, or [`OTHER`], because metric labels must be few.
fn known_error(name: &Value) -> &'static str {
    ERRORS.into_iter().find(|error| name == error).unwrap_or(OTHER)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_notification_has_a_sound_and_the_ids_of_its_request() {
        let notification = Notification { vault: "vault_demo01", request: "req_1", ttl: 299 };
        let sent: Value =
            serde_json::from_slice(&push_request(&["ExpoPushToken[a]".to_owned()], notification)).unwrap();
        let expected = json!([{
            "to": "ExpoPushToken[a]",
            "title": "Approval requested",
            "body": "An agent is asking your vault.",
            "sound": "default",
            "priority": "high",
            "ttl": 299,
            "data": {"type": "approval_pending", "vault_id": "vault_demo01", "request_id": "req_1"},
        }]);
        assert_eq!(sent, expected);
    }

    #[test]
    fn tickets_are_read_in_their_order() {
        let gone = json!({"status": "error", "message": "gone", "details": {"error": "DeviceNotRegistered"}});
        let answer = json!({"data": [{"status": "ok", "id": "t-1"}, gone, {"status": "error"}, {"status": "ok"}]});
        let expected = [
            Ticket::Accepted(Some("t-1".to_owned())),
            Ticket::Rejected(DEVICE_NOT_REGISTERED),
            Ticket::Rejected(OTHER),
            Ticket::Accepted(None),
        ];
        assert_eq!(tickets(answer.to_string().as_bytes()), expected);
        assert_eq!(tickets(json!({"data": gone}).to_string().as_bytes()), [Ticket::Rejected(DEVICE_NOT_REGISTERED)]);
        for none in ["", "1", "[]", "{}", r#"{"data": "ok"}"#] {
            assert_eq!(tickets(none.as_bytes()), [], "{none}");
        }
    }

    #[test]
    fn receipts_are_read_by_their_tickets() {
        let request: Value = serde_json::from_slice(&receipts_request(["a", "b"].into_iter())).unwrap();
        assert_eq!(request, json!({"ids": ["a", "b"]}));
        let answer = json!({"data": {
            "a": {"status": "ok"},
            "b": {"status": "error", "details": {"error": "InvalidCredentials"}},
        }});
        let expected = [("a".to_owned(), None), ("b".to_owned(), Some("InvalidCredentials"))];
        assert_eq!(receipts(answer.to_string().as_bytes()), expected.into());
    }

    #[test]
    fn a_push_error_has_the_tokens_of_each_project() {
        let answer = json!({"errors": [{
            "code": "PUSH_TOO_MANY_EXPERIENCE_IDS",
            "message": "All push notification messages in the same request must be for the same project",
            "details": {"@one/app": ["ExpoPushToken[a]", "ExpoPushToken[c]"], "@two/app": ["ExpoPushToken[b]"]},
        }]});
        let projects = vec![
            vec!["ExpoPushToken[a]".to_owned(), "ExpoPushToken[c]".to_owned()],
            vec!["ExpoPushToken[b]".to_owned()],
        ];
        let expected = PushError { error: SEVERAL_PROJECTS, projects };
        assert_eq!(push_error(answer.to_string().as_bytes()), Some(expected));
        let unknown = push_error(br#"{"errors": [{"code": "NEW", "details": {"a": ["b"]}}]}"#);
        assert_eq!(unknown, Some(PushError { error: OTHER, projects: Vec::new() }));
        assert_eq!(push_error(br#"{"data": []}"#), None);
    }

    proptest! {
        #[test]
        fn arbitrary_responses_do_not_panic(text in r#"\PC{0,40}|[0-9]|\[[0-9]?\]|\{"(data|errors)":(\[\{("[a-z]+":[0-9]+)?\}\]|[0-9]|\{"a":1\})\}"#) {
            let _read = (tickets(text.as_bytes()), receipts(text.as_bytes()), push_error(text.as_bytes()));
        }
    }
}
