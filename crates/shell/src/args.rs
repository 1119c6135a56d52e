//! The command lines of `waystation id`, `send` and `receive`. `--help` prints the doc comments here.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::future::ready;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow};
use clap::{Args, ValueEnum};
use http::HeaderValue;

use crate::Environment;
use crate::process::Failure;
use crate::status::Status;
use crate::values::{MAX_INPUT_BYTES, as_pasted, at_most, path, ttl};
use waystation_client::mailbox_url::MailboxUrl;
use waystation_client::{AttachmentId, ClientId, KeyError, Options};
use waystation_domain::spelling::{seconds, unquoted};
use waystation_domain::text::shown_url;
use waystation_outbound::MAX_BUNDLE_BYTES;
use waystation_platform::file;
use waystation_platform::file::shown_path;
use waystation_wire::attachment::{MAX_NAME_BYTES, MAX_TYPE_BYTES};

/// The variable with the token. It has no flag, because other users of a machine can read a command line.
const TOKEN_VARIABLE: &str = "WAYSTATION_TOKEN";

/// How long a command keeps trying without progress, unless `--retry-for` is given.
const DEFAULT_RETRY_FOR: Duration = Duration::from_secs(60);

/// The arguments of `receive` that only make sense if it fetches messages.
const RECEIVING: [&str; 7] = ["follow", "count", "senders", "output", "exec", "discard", "refuse"];

/// The arguments of `send` that only make sense if it sends something.
const SENDING: [&str; 5] = ["recipients", "files", "attachments", "ttl", "json"];

/// The argument that all three commands have.
#[derive(Debug, Args)]
pub struct KeyArgs {
    /// The file with your secret key
    #[arg(long, env = "WAYSTATION_KEY_FILE", hide_env_values = true, value_name = "FILE", value_parser = path)]
    pub(super) key: PathBuf,
}

/// The arguments that say where the relay is and how to get in.
#[derive(Debug, Args)]
pub(super) struct RelayArgs {
    /// The relay, such as wss://relay.example. Repeat it or use commas for several nodes of a cluster [default: the
    /// node on this machine]
    #[arg(long = "url", env = "WAYSTATION_URL", hide_env_values = true, value_name = "URL")]
    urls: Vec<String>,
    /// A file with your token, if the relay requires one. WAYSTATION_TOKEN can hold the token itself instead
    #[arg(long, env = "WAYSTATION_TOKEN_FILE", hide_env_values = true, value_name = "FILE", value_parser = path)]
    token_file: Option<PathBuf>,
    /// Also trust the certificate authorities in this PEM file
    #[arg(long, env = "WAYSTATION_CA_FILE", hide_env_values = true, value_name = "FILE", value_parser = path)]
    ca: Option<PathBuf>,
    /// Give up after this long without progress, such as 30s or 2h. With this option, a relay that is down at the start
    /// is waited for too [default: 1m, or forever with --follow]
    #[arg(long, value_name = "TIME", value_parser = retry_for)]
    retry_for: Option<Duration>,
}

/// The arguments of `waystation send`.
#[derive(Debug, Args)]
pub struct SendArgs {
    #[command(flatten)]
    pub(super) key: KeyArgs,
    /// The ids of the recipients, as `waystation id` prints them, or their libp2p peer ids
    #[arg(value_name = "RECIPIENT", required_unless_present = "withdraw", value_parser = recipient)]
    pub(super) recipients: Vec<ClientId>,
    /// Send this file instead of standard input. Repeat it to send several files, each as a message
    #[arg(long = "file", value_name = "FILE")]
    pub(super) files: Vec<PathBuf>,
    /// Send this file, or - for standard input, as an attachment: it keeps its name, may be large, and is stored once
    /// for all recipients. After a kill, the same command continues the upload. Repeat it for several files
    #[arg(long = "attach", value_name = "FILE")]
    pub(super) attachments: Vec<PathBuf>,
    /// The name of the attachment [default: the name of its file]
    #[arg(long, requires = "attachments", value_parser = at_most::<MAX_NAME_BYTES>)]
    pub(super) name: Option<String>,
    /// The media type of the attachment, such as image/jpeg
    #[arg(long = "type", value_name = "TYPE", requires = "attachments", value_parser = at_most::<MAX_TYPE_BYTES>)]
    pub(super) media_type: Option<String>,
    /// Delete one of your attachments at the relay instead of sending. --json prints its id as "attachment". Exits
    /// with code 1 if your key has no such attachment
    #[arg(long, value_name = "ID", value_parser = attachment_id, conflicts_with_all = SENDING)]
    pub(super) withdraw: Vec<AttachmentId>,
    /// Have the relay delete the message if it is not fetched within this time, such as 30s, 15m or 7d. The command
    /// fails if the relay keeps no message for so long
    #[arg(long, value_name = "TIME", value_parser = ttl)]
    pub(super) ttl: Option<u64>,
    /// Print one line of JSON for each message and recipient
    #[arg(long)]
    pub(super) json: bool,
    #[command(flatten)]
    pub(super) relay: RelayArgs,
}

/// The arguments of `waystation receive`.
#[derive(Debug, Args)]
pub struct ReceiveArgs {
    #[command(flatten)]
    pub(super) key: KeyArgs,
    /// Stay connected, and print messages as they arrive
    #[arg(long, short)]
    pub(super) follow: bool,
    /// Exit after this many messages
    #[arg(long, value_name = "NUMBER")]
    pub(super) count: Option<NonZeroU64>,
    /// Take only the messages of this sender, and leave others at the relay. Repeat it for several senders
    #[arg(long = "from", value_name = "ID", value_parser = |text: &str| unquoted(text).parse::<ClientId>())]
    pub(super) senders: Vec<ClientId>,
    /// Save each message as a file in this directory, and print the file's path. An attachment keeps its name
    #[arg(long, value_name = "DIRECTORY")]
    pub(super) output: Option<PathBuf>,
    /// Print one line of JSON for each message
    #[arg(long)]
    pub(super) json: bool,
    /// Run this shell command for each message, which it gets as standard input, with WAYSTATION_FROM,
    /// WAYSTATION_MESSAGE_ID, WAYSTATION_MISSING and WAYSTATION_TIME set, and for an attachment WAYSTATION_NAME,
    /// WAYSTATION_TYPE and WAYSTATION_SIZE. The relay deletes the message only if the command exits with 0
    #[arg(long, value_name = "COMMAND", value_parser = command, conflicts_with_all = ["output", "json"])]
    pub(super) exec: Option<OsString>,
    /// Send the output of each run of the command back to the sender
    #[arg(long, requires = "exec")]
    pub(super) reply: bool,
    /// Delete what is not written, instead of leaving it at the relay
    #[arg(long, value_name = "KIND", value_delimiter = ',')]
    pub(super) discard: Vec<Discard>,
    /// Delete the waiting messages of a sender, and have the relay drop its later ones. Give an id, "others" for the
    /// senders that --from leaves out, or "unreadable" for those of blobs that cannot be decrypted. Only a sender with
    /// a waiting message can be refused, and the command exits with code 1 if there is none
    #[arg(long, value_name = "WHOM", value_delimiter = ',', value_parser = refuse)]
    pub(super) refuse: Vec<Refuse>,
    /// With --refuse, also refuse all other keys that send with a token of the same user
    #[arg(long, requires = "refuse")]
    pub(super) whole_user: bool,
    /// List the refused senders instead of receiving
    #[arg(long, conflicts_with_all = RECEIVING)]
    pub(super) list_refused: bool,
    /// Undo a refusal instead of receiving. Give the sender's id, or the first column of --list-refused
    #[arg(long, value_name = "ID", value_parser = listed_id, conflicts_with_all = RECEIVING)]
    pub(super) allow: Vec<String>,
    #[command(flatten)]
    pub(super) relay: RelayArgs,
}

/// The kinds of blobs that `receive` can delete without writing them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Discard {
    /// Blobs that cannot be decrypted
    Unreadable,
    /// Files of which chunks are missing when the backlog ends, even if they are still being sent
    Incomplete,
    /// The messages of the senders that --from leaves out
    Others,
    /// Attachments, which are declined without being fetched
    Attachments,
}

/// The senders that `receive` has the relay refuse.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Refuse {
    Sender(ClientId),
    Others,
    Unreadable,
}

/// The relay that the arguments describe.
pub(super) struct Relay {
    pub(super) options: Options,
    /// Its nodes, spelled in one way.
    pub(super) urls: BTreeSet<String>,
    pub(super) retry_for: Duration,
    /// Hears of the progress and the warnings of a client with these options.
    pub(super) status: Arc<Status>,
}

impl RelayArgs {
    /// Reads the files that the arguments name. A client that `follows` its mailbox keeps trying forever by default.
    pub(super) fn relay(self, environment: &Environment, follows: bool) -> Result<Relay, Failure> {
        let lists = self.urls.iter().flat_map(|list| unquoted(list).split([',', ' ', '\n']));
        let mut given = Vec::from_iter(lists.map(unquoted).filter(|text| !text.is_empty()).map(str::to_owned));
        if given.is_empty() {
            let address = (environment.local_node)(&environment.variables).map_err(Failure::Usage)?;
            given.push(format!("ws://{address}"));
        }
        let urls = given.iter().map(|text| url(text).map(|url| url.relay.mailbox())).collect::<Result<_, _>>()?;
        let mut options = Options::new(given).map_err(Failure::usage)?;
        if let Some(ca) = self.ca.filter(|path| !path.as_os_str().is_empty()) {
            let trusting =
                file::read(&ca, MAX_BUNDLE_BYTES).and_then(|pem| options.trust(&pem).map_err(|it| it.to_string()));
            options = trusting.map_err(|reason| {
                anyhow!("cannot use {} as certificate authorities: {reason}", shown_path(&ca).display())
            })?;
        }
        let variable = environment.variables.get(TOKEN_VARIABLE).map(|it| as_pasted(it.as_encoded_bytes().to_vec()));
        if let Some(path) = self.token_file.filter(|path| !path.as_os_str().is_empty()) {
            // A wrong file is reported once here, instead of once for each node.
            token_in(&path).map_err(anyhow::Error::msg)?;
            options = options.token_source(move || ready(token_in(&path)));
        } else if let Some(token) = variable.filter(|token| !token.is_empty()) {
            options = options.token(checked(token).with_context(|| format!("{TOKEN_VARIABLE} holds no token"))?);
        }
        let retry_for = self.retry_for.unwrap_or(if follows { Duration::MAX } else { DEFAULT_RETRY_FOR });
        let (options, status) = (options.retry_for(retry_for), Arc::new(Status::default()));
        let options = options.retry_at_start(follows || self.retry_for.is_some()).observer(status.clone());
        Ok(Relay { options, urls, retry_for, status })
    }
}

fn token_in(path: &Path) -> Result<String, String> {
    file::read(path, MAX_INPUT_BYTES)
        .and_then(|bytes| checked(as_pasted(bytes)).ok_or_else(|| "the file holds no token".to_owned()))
        .map_err(|reason| format!("cannot read the token from {}: {reason}", shown_path(path).display()))
}

fn checked(token: String) -> Option<String> {
    (!token.is_empty() && HeaderValue::from_str(&token).is_ok()).then_some(token)
}

/// Parses a URL here instead of in clap, whose message would show a token in the URL.
fn url(text: &str) -> Result<MailboxUrl, Failure> {
    let context = || format!("the relay's URL {:?} (--url or WAYSTATION_URL) is wrong", shown_url(text));
    text.parse().with_context(context).map_err(Failure::Usage)
}

fn recipient(text: &str) -> Result<ClientId, String> {
    unquoted(text).parse().map_err(|error| match error {
        _ if Path::new(text).exists() => "this is a file: repeat --attach or --file before each file".to_owned(),
        KeyError::IdForm => format!("{error}. The message itself comes from standard input or from --file"),
        other => other.to_string(),
    })
}

fn attachment_id(text: &str) -> Result<AttachmentId, &'static str> {
    unquoted(text).parse().map_err(|_| "give the 64 hex digits of an attachment")
}

/// An empty command, as from a variable that is not set, would succeed and so delete every message unseen.
fn command(text: &str) -> Result<OsString, &'static str> {
    if text.trim().is_empty() { Err("give a command") } else { Ok(text.into()) }
}

fn refuse(text: &str) -> Result<Refuse, String> {
    match unquoted(text) {
        word if word.eq_ignore_ascii_case("others") => Ok(Refuse::Others),
        word if word.eq_ignore_ascii_case("unreadable") => Ok(Refuse::Unreadable),
        id => id.parse().map(Refuse::Sender).map_err(|error| format!("{error}. Or give \"others\" or \"unreadable\"")),
    }
}

fn listed_id(text: &str) -> Result<String, &'static str> {
    let id = hex::decode(unquoted(text)).ok().filter(|id| matches!(id.len(), 8 | 32));
    id.map(hex::encode).ok_or("give the 64 hex digits of a sender, or the 16 of an entry in --list-refused")
}

fn retry_for(text: &str) -> Result<Duration, &'static str> {
    seconds(unquoted(text)).map(Duration::from_secs).ok_or("give a time such as 0, 30s or 2h")
}
