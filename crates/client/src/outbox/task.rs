//! The task that owns the connection for outgoing messages. It connects on demand, and closes when it has been idle.

use std::future::pending;
use std::time::Duration;

use futures::FutureExt;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use super::Submission;
use super::schedule::Schedule;
use crate::dialer::{Dialer, Dialing};
use crate::error::{ClientError, Error};
use crate::session::Session;
use crate::socket::ConnectOptions;
use waystation_wire::vauchi::handshake::Handshake;
use waystation_wire::vauchi::reply::Reply;

/// The connection is closed after this long without a message. Its pings in that time take fewer bytes than a new
/// connection with TLS does.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);

/// The most commands that are taken before their frames are written.
const MAX_BATCH: usize = 256;

pub(super) enum Command {
    Send(Submission),
    Cancel(u64),
    StandBy,
    Distrust,
    Close,
}

pub(super) struct Task {
    dialer: Dialer,
    session: Option<Session>,
    dialing: Option<Dialing>,
    /// Whether `dialing` is a single attempt, whose failure means nothing.
    is_standing_by: bool,
    schedule: Schedule,
    busy_at: Instant,
    is_closing: bool,
}

impl Task {
    pub(super) fn new(mut dialer: Dialer) -> Self {
        dialer.socket = ConnectOptions::BUSY;
        let (schedule, busy_at) = (Schedule::default(), Instant::now());
        Self { dialer, session: None, dialing: None, is_standing_by: false, schedule, busy_at, is_closing: false }
    }

    /// Serves commands until it is closed, and then for as long as withdrawals take.
    pub(super) async fn run(mut self, mut commands: mpsc::UnboundedReceiver<Command>) {
        let (mut batch, mut was_idle) = (Vec::new(), true);
        loop {
            let now = Instant::now();
            self.advance(now);
            if !std::mem::replace(&mut was_idle, self.schedule.is_idle()) {
                self.busy_at = now;
            }
            if was_idle && self.is_closing {
                break;
            }
            let close_at = (was_idle && self.session.is_some()).then_some(self.busy_at + IDLE_TIMEOUT);
            if close_at.is_some_and(|at| at <= now) {
                self.close().await;
                continue;
            }
            if let Some(session) = &mut self.session {
                session.expect_answer(self.schedule.awaits_answer());
            }
            let wake_at = self.schedule.wake_at(now).or(close_at);
            tokio::select! {
                biased;
                reply = next_reply(&mut self.session) => self.take_replies(reply),
                session = self.dialer.dialed(&mut self.dialing) => match session {
                    Ok(session) => (self.session, self.busy_at) = (Some(session), Instant::now()),
                    Err(_) if self.is_standing_by => {}
                    Err(error) => self.schedule.fail_all(&error, false),
                },
                count = commands.recv_many(&mut batch, MAX_BATCH), if !self.is_closing => {
                    batch.drain(..).chain((count == 0).then_some(Command::Close)).for_each(|it| self.obey(it));
                }
                () = sleep_until(wake_at.unwrap_or(now)), if wake_at.is_some() => {}
            }
        }
        self.close().await;
    }

    fn obey(&mut self, command: Command) {
        match command {
            Command::Send(_) if self.is_closing => {}
            Command::Send(submission) => self.schedule.add(submission, &self.dialer),
            Command::Cancel(number) => self.schedule.fail(number, &Error::Cancelled),
            Command::StandBy if self.session.is_none() && self.dialing.is_none() => self.stand_by(),
            Command::Distrust if self.schedule.is_idle() && (self.session.is_some() || self.dialing.is_some()) => {
                (self.session, self.dialing) = (None, None);
                self.schedule.disconnected();
            }
            Command::StandBy | Command::Distrust => {}
            Command::Close => {
                self.is_closing = true;
                self.schedule.fail_all(&Error::Closed, true);
            }
        }
    }

    fn stand_by(&mut self) {
        (self.dialing, self.is_standing_by) = (Some(self.dialer.dial_once(wishes())), true);
    }

    /// Queues the frames that are due, and leaves or opens a connection if that is.
    fn advance(&mut self, now: Instant) {
        while let Some(session) = &mut self.session
            && let Some((id, payload)) = self.schedule.next_frame(&session.terms, &self.dialer, now)
        {
            session.send(&id, payload).unwrap_or_else(|error| self.lose_session(&error));
        }
        self.schedule.settle(&self.dialer, now);
        if let Some(reason) = self.schedule.must_leave() {
            self.lose_session(&ClientError::Denied(reason.name().to_owned()));
        } else if self.schedule.is_clogged {
            self.session = None;
            self.schedule.disconnected();
        }
        self.schedule.settle(&self.dialer, now);
        if self.schedule.is_idle() {
            // The next message gets the whole time for retries.
            self.dialer.progressed();
            self.dialing.take_if(|_| !self.is_standing_by);
        } else if self.session.is_none() && self.dialing.is_none() {
            (self.dialing, self.is_standing_by) = (Some(self.dialer.dial(wishes())), false);
        }
    }

    /// Takes all replies that have arrived, so that the frames for which they make room share one write.
    fn take_replies(&mut self, first: Result<Reply, ClientError>) {
        let (mut next, now) = (Some(first), Instant::now());
        while let Some(reply) = next {
            match reply {
                Ok(Reply::Answer { message_id, refusal }) => {
                    self.schedule.answered(&message_id, refusal, &mut self.dialer, now);
                }
                Ok(_) => {}
                Err(error) => self.lose_session(&error),
            }
            next = next_reply(&mut self.session).now_or_never();
        }
    }

    fn lose_session(&mut self, error: &ClientError) {
        self.session = None;
        self.schedule.disconnected();
        self.schedule.settle(&self.dialer, Instant::now());
        if self.schedule.is_idle() {
            self.dialer.move_on(error);
        } else if let Err(error) = self.dialer.lost(error) {
            self.schedule.fail_all(&error, false);
        }
    }

    async fn close(&mut self) {
        self.schedule.disconnected();
        if let Some(session) = self.session.take() {
            session.close().await;
        }
    }
}

fn wishes() -> Handshake<'static> {
    Handshake { send_only: true, ..Handshake::default() }
}

async fn next_reply(session: &mut Option<Session>) -> Result<Reply, ClientError> {
    match session {
        Some(session) => session.next().await,
        None => pending().await,
    }
}
