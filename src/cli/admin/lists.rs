//! Commands of `waystation admin` that print lists.

use super::AdminCli;
use super::args::ServiceName;
use super::print::{ago, bytes, duration, flag, last_error};
use super::unknown::Counts;
use waystation_admin::proto::{
    GetConfigRequest, ListBackupsRequest, ListMailboxesRequest, ListMembersRequest, ListSessionsRequest,
    ListTasksRequest, Member, Service, Session, Setting,
};
use waystation_domain::text::counted;

/// Items requested in one page.
const PAGE: usize = 1000;

const SESSIONS: [&str; 12] = [
    "session", "name", "mailbox", "from", "since", "idle", "waiting", "proven", "sealed", "polls", "reserved",
    "circuits",
];

const MEMBERS: [&str; 6] = ["node", "state", "region", "version", "grpc", "gossip"];

impl AdminCli {
    pub(super) async fn members(&mut self) -> anyhow::Result<()> {
        let members = self.client.list_members(ListMembersRequest {}).await?.into_inner().members;
        self.list(&MEMBERS, &members, member)
    }

    pub(super) async fn sessions(
        &mut self,
        service: Option<ServiceName>,
        reveal_ids: bool,
        limit: usize,
    ) -> anyhow::Result<()> {
        let service = match service {
            None => Service::Unspecified,
            Some(ServiceName::Vault) => Service::Vault,
            Some(ServiceName::Mailbox) => Service::Mailbox,
            Some(ServiceName::P2p) => Service::P2p,
        };
        let (sessions, is_more) = pages(limit, async |page_size, page_token| {
            let request = ListSessionsRequest { page_size, page_token, service: service.into(), reveal_ids };
            let page = self.client.list_sessions(request).await?.into_inner();
            Ok((page.sessions, page.next_page_token))
        })
        .await?;
        self.list(&SESSIONS, &sessions, session)?;
        self.print_truncation(is_more);
        Ok(())
    }

    /// Prints that a list was cut off at its limit, if it was.
    pub(super) fn print_truncation(&self, is_more: bool) {
        if is_more && !self.json {
            say!("and more: see --limit");
        }
    }

    pub(super) async fn mailboxes(&mut self, limit: u32, fresh: bool) -> anyhow::Result<()> {
        let answer = self.client.list_mailboxes(ListMailboxesRequest { limit, fresh }).await?.into_inner();
        if self.json {
            super::print_json(&answer.json())?;
            return super::undone::check(&answer);
        }
        self.list(&["mailbox", "blobs", "stored", "sessions"], &answer.mailboxes, |mailbox| {
            let blobs = mailbox.blobs.to_string();
            let stored = bytes(mailbox.bytes);
            vec![mailbox.hash.clone(), blobs, stored, mailbox.sessions.to_string()]
        })?;
        match (answer.counted_ms, answer.counting) {
            (0, _) => say!("not counted yet: ask again"),
            (at, counting) => {
                let anew = if counting { "; being counted anew" } else { "" };
                say!("of {} with blobs, as of {} ago{anew}", counted(answer.counted, "mailboxes"), ago(at));
                if let Some(attachments) = answer.attachments.filter(|attachments| attachments.count > 0) {
                    say!("and besides them {}", super::status::describe_attachments(attachments));
                }
            }
        }
        super::undone::check(&answer)
    }

    pub(super) async fn tasks(&mut self) -> anyhow::Result<()> {
        let tasks = self.client.list_tasks(ListTasksRequest {}).await?.into_inner().tasks;
        self.list(&["task", "running", "started", "since", "errors", "last error"], &tasks, |task| {
            let error = last_error(task.last_error_ms, &task.last_error);
            let numbers = (task.running.to_string(), task.started.to_string(), task.errors.to_string());
            vec![task.name.clone(), numbers.0, numbers.1, ago(task.since_ms), numbers.2, error]
        })
    }

    pub(super) async fn config(&mut self, changed: bool) -> anyhow::Result<()> {
        let mut settings = self.client.get_config(GetConfigRequest {}).await?.into_inner().settings;
        if changed {
            settings.retain(is_changed);
        }
        self.list(&["setting", "value", "from"], &settings, |setting| {
            vec![setting.name.clone(), setting.value.clone(), setting.origin.clone()]
        })
    }

    pub(super) async fn backups(&mut self) -> anyhow::Result<()> {
        let backups = self.client.list_backups(ListBackupsRequest {}).await?.into_inner().backups;
        self.list(&["backup", "made", "size", "files"], &backups, |backup| {
            let made = format!("{} ago", ago(backup.made_ms));
            vec![backup.name.clone(), made, bytes(backup.bytes), backup.files.to_string()]
        })
    }
}

/// Whether a setting has another source than its default.
pub fn is_changed(setting: &Setting) -> bool {
    !setting.origin.is_empty() && !setting.origin.starts_with("default ")
}

/// Fetches pages until there are `limit` items or no more. Returns the items, and whether there are more.
///
/// `fetch` is given the size and the token of a page, and returns its items and the next token.
pub(super) async fn pages<T>(
    limit: usize,
    mut fetch: impl AsyncFnMut(u32, String) -> anyhow::Result<(Vec<T>, String)>,
) -> anyhow::Result<(Vec<T>, bool)> {
    let mut items = Vec::new();
    let mut token = String::new();
    while items.len() < limit {
        let size = u32::try_from((limit - items.len()).min(PAGE))?;
        let (page, next) = fetch(size, token).await?;
        items.extend(page);
        token = next;
        if token.is_empty() {
            break;
        }
    }
    Ok((items, !token.is_empty()))
}

/// Formats a member as cells of the table of members.
pub(super) fn member(member: &Member) -> Vec<String> {
    let state = if member.draining { "drains" } else { "serves" };
    let itself = if member.is_self { " (this one)" } else { "" };
    let name = format!("{}{itself}", member.node_id);
    let region = member.region.clone();
    let version = member.version.clone();
    vec![name, state.to_owned(), region, version, member.grpc.clone(), member.gossip.clone()]
}

fn session(session: &Session) -> Vec<String> {
    // Most clients have one name and a mailbox of that name; it is shown once.
    let mailbox = if session.mailbox == session.name { String::new() } else { session.mailbox.clone() };
    let is_mailbox = session.service() == Service::Mailbox;
    let idle = if is_mailbox { duration(std::time::Duration::from_millis(session.idle_ms)) } else { String::new() };
    let is_peer = session.service() == Service::P2p;
    let flags = [session.proven, session.sealed, session.polling, session.reserved].map(flag);
    let circuits = if is_peer { session.circuits.to_string() } else { String::new() };
    let first = [session.id.clone(), session.name.clone(), mailbox, session.address.clone()];
    let waiting = bytes(session.queued_bytes);
    first.into_iter().chain([ago(session.since_ms), idle, waiting]).chain(flags).chain([circuits]).collect()
}
