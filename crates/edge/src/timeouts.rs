//! The time-outs of one WebSocket: decides when to send a ping and when to cut the connection. It does no input or
//! output, and is given the current time.

use std::time::Duration;

use tokio::time::Instant;

use super::settings::EdgeSettings;
use waystation_runtime::pace;

/// The kernel is asked for its progress once it has got this many bytes. The slowest client reads fewer long before it
/// must answer a ping.
const LONG_WRITE_BYTES: usize = 16 * 1024;

/// The action that is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Due {
    /// Nothing.
    Nothing,
    /// A ping: the client has been silent for a while.
    Ping,
    /// A close: the connection is idle.
    Idle,
    /// A cut, for this reason.
    Cut(&'static str),
}

/// Times of the last events on the connection.
#[derive(Debug)]
pub(super) struct SocketTimeouts {
    last_bytes: Instant,
    last_message: Instant,
    pinged: bool,
    /// When the probe was queued that has not been answered yet.
    probed: Option<Instant>,
    /// Since when bytes have arrived without completing a frame, less the [time that they have won](pace::credit).
    partial: Option<Instant>,
    /// Since when bytes have waited to be written to a socket that accepts none.
    blocked: Option<Instant>,
    /// Since when the client can answer the relay's close.
    closing: Option<Instant>,
    /// Bytes written since the kernel was last known to have sent all.
    unchecked: usize,
    /// Whether the kernel had bytes to send when it was last asked.
    is_sending: bool,
}

impl SocketTimeouts {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            last_bytes: now,
            last_message: now,
            pinged: false,
            probed: None,
            partial: None,
            blocked: None,
            closing: None,
            unchecked: 0,
            is_sending: false,
        }
    }

    /// Bytes have arrived; `complete` tells whether they completed a frame.
    ///
    /// Control frames count as complete. So this does not limit a fragmented message with pings in between; the
    /// limit on its size does.
    pub(super) fn received(&mut self, now: Instant, bytes: u64, complete: bool) {
        self.last_bytes = now;
        (self.pinged, self.probed) = (false, None);
        self.partial = (!complete).then(|| self.partial.map_or(now, |since| pace::credit(since, bytes, now)));
    }

    /// A message has arrived.
    pub(super) fn received_message(&mut self, now: Instant) {
        self.last_message = now;
    }

    /// Reading was paused until now, so nothing could be received.
    pub(super) fn reading_paused(&mut self, now: Instant) {
        self.last_bytes = now;
        self.partial = None;
        self.restart_probe(now);
    }

    /// This node stood still for `time`, such as a virtual machine that was moved. No time-out counts that.
    pub(super) fn skip(&mut self, time: Duration) {
        self.last_bytes += time;
        self.last_message += time;
        let others = [&mut self.probed, &mut self.partial, &mut self.blocked, &mut self.closing];
        others.into_iter().flatten().for_each(|moment| *moment += time);
    }

    /// A probe has been queued.
    pub(super) fn probe(&mut self, now: Instant) {
        self.probed.get_or_insert(now);
    }

    /// Restarts the probe's time-out, because the client can only answer from now on.
    fn restart_probe(&mut self, now: Instant) {
        self.probed = self.probed.map(|_| now);
    }

    /// The socket has accepted bytes; `all` tells whether none is left to write.
    pub(super) fn written(&mut self, now: Instant, bytes: usize, all: bool) {
        // Short writes that did not have to wait prove nothing, and frequent ones would keep a dead socket open.
        if self.blocked.is_some() || self.is_sending || bytes >= LONG_WRITE_BYTES {
            self.restart_probe(now);
        }
        self.unchecked = self.unchecked.saturating_add(bytes);
        self.blocked = (!all).then_some(now);
        self.closing = self.closing.map(|_| now);
    }

    /// Asks the kernel by `has_unsent` whether it is still sending, if it may be. Until it has ended, the client can
    /// answer neither a ping nor a close, and the kernel applies the write timeout.
    pub(super) fn check_sending(&mut self, now: Instant, has_unsent: impl FnOnce() -> bool) {
        if self.unchecked < LONG_WRITE_BYTES {
            return;
        }
        self.is_sending = has_unsent();
        if !self.is_sending {
            self.unchecked = 0;
            return;
        }
        (self.last_bytes, self.last_message) = (now, now);
        self.blocked = self.blocked.map(|_| now);
        self.closing = self.closing.map(|_| now);
    }

    /// Replaces [`Self::check_sending`] for a libp2p stream. That is never silent, because libp2p pings its connection.
    pub(super) fn check_stream(&mut self, now: Instant) {
        self.last_bytes = now;
        self.is_sending = self.blocked.is_some();
    }

    /// Whether the kernel was still sending at the last tick.
    pub(super) fn is_sending(&self) -> bool {
        self.is_sending
    }

    /// Whether a message is on its way, in either direction.
    pub(super) fn is_transferring(&self) -> bool {
        self.is_sending || self.partial.is_some()
    }

    /// The socket accepts no bytes now.
    pub(super) fn blocked(&mut self, now: Instant) {
        self.blocked.get_or_insert(now);
    }

    /// The relay's close has been queued.
    pub(super) fn closing(&mut self, now: Instant) {
        self.closing.get_or_insert(now);
    }

    /// Returns the time from `now` in which no action becomes due. `None` while the client is waited for: only regular
    /// ticks notice that this node has stood still meanwhile.
    pub(super) fn quiet_for(&self, now: Instant, settings: &EdgeSettings, in_use: bool) -> Option<Duration> {
        let is_waiting = [self.probed, self.blocked, self.closing].iter().any(Option::is_some);
        if self.pinged || is_waiting || self.is_transferring() {
            return None;
        }
        let left = |most: Duration, moment| most.saturating_sub(now.saturating_duration_since(moment));
        let silent = left(settings.ping_interval.min(settings.silence_timeout), self.last_bytes);
        Some(if in_use { silent } else { silent.min(left(settings.idle_timeout, self.last_message)) })
    }

    /// Returns the action due at `now`. A connection `in_use` is not closed for being idle.
    pub(super) fn due(&mut self, now: Instant, settings: &EdgeSettings, in_use: bool) -> Due {
        let since = |moment: Instant| now.saturating_duration_since(moment);
        let longer = |moment: Option<Instant>, most| moment.is_some_and(|moment| since(moment) >= most);
        // A close that waits behind other bytes has not been sent yet.
        if self.blocked.is_none() && longer(self.closing, settings.close_timeout) {
            return Due::Cut("close_timeout");
        }
        if longer(self.blocked, settings.write_timeout) {
            return Due::Cut("write_timeout");
        }
        if self.closing.is_some() {
            return Due::Nothing;
        }
        // A probe that waits behind other bytes has not been sent yet.
        let is_dead = self.blocked.is_none() && longer(self.probed, settings.probe_timeout);
        if is_dead || since(self.last_bytes) >= settings.silence_timeout {
            return Due::Cut("silent");
        }
        if longer(self.partial, settings.message_timeout) {
            return Due::Cut("message_timeout");
        }
        if !in_use && !self.is_transferring() && since(self.last_message) >= settings.idle_timeout {
            return Due::Idle;
        }
        if !self.pinged && since(self.last_bytes) >= settings.ping_interval {
            self.pinged = true;
            return Due::Ping;
        }
        Due::Nothing
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Clock {
        start: Instant,
        timeouts: SocketTimeouts,
        settings: EdgeSettings,
    }

    fn clock() -> Clock {
        let start = Instant::now();
        let settings = EdgeSettings { idle_timeout: Duration::from_secs(300), ..EdgeSettings::default() };
        Clock { start, timeouts: SocketTimeouts::new(start), settings }
    }

    impl Clock {
        fn at(&self, secs: u64) -> Instant {
            self.start + Duration::from_secs(secs)
        }

        fn due(&mut self, secs: u64) -> Due {
            let now = self.at(secs);
            self.timeouts.due(now, &self.settings, false)
        }
    }

    #[test]
    fn a_socket_is_quiet_until_its_next_time_out_and_not_while_it_waits_for_the_client() {
        let quiet = |clock: &Clock, secs, in_use| {
            clock.timeouts.quiet_for(clock.at(secs), &clock.settings, in_use).map(|time| time.as_secs())
        };
        let mut clock = clock();
        assert_eq!(quiet(&clock, 1, false), Some(41));
        assert_eq!(clock.due(42), Due::Ping);
        assert_eq!(quiet(&clock, 42, false), None);
        clock.timeouts.received(clock.at(290), 1, true);
        assert_eq!((quiet(&clock, 291, false), quiet(&clock, 291, true)), (Some(9), Some(41)));
        clock.timeouts.probe(clock.at(292));
        assert_eq!(quiet(&clock, 292, true), None);
    }

    #[test]
    fn a_silent_socket_gets_one_ping_and_is_then_cut() {
        let mut clock = clock();
        assert_eq!(clock.due(41), Due::Nothing);
        assert_eq!(clock.due(42), Due::Ping);
        assert_eq!(clock.due(46), Due::Nothing);
        assert_eq!(clock.due(89), Due::Nothing);
        assert_eq!(clock.due(90), Due::Cut("silent"));
    }

    #[test]
    fn an_answer_to_the_ping_starts_over() {
        let mut clock = clock();
        assert_eq!(clock.due(42), Due::Ping);
        clock.timeouts.received(clock.at(46), 1, true);
        assert_eq!(clock.due(87), Due::Nothing);
        assert_eq!(clock.due(88), Due::Ping);
    }

    #[test]
    fn a_pause_of_the_node_counts_towards_no_time_out() {
        let mut clock = clock();
        clock.timeouts.probe(clock.at(1));
        clock.timeouts.skip(Duration::from_secs(1000));
        assert_eq!(clock.due(1005), Due::Nothing);
        clock.timeouts.received(clock.at(1005), 1, true);
        assert_eq!(clock.due(1046), Due::Nothing);
        assert_eq!(clock.due(1047), Due::Ping);
    }

    #[test]
    fn any_bytes_answer_a_probe_and_must_come_soon() {
        let mut clock = clock();
        clock.timeouts.probe(clock.at(10));
        clock.timeouts.probe(clock.at(12));
        clock.timeouts.written(clock.at(12), 2, true);
        assert_eq!(clock.due(14), Due::Nothing);
        assert_eq!(clock.due(15), Due::Cut("silent"));
        clock.timeouts.received(clock.at(15), 1, false);
        assert_eq!(clock.due(29), Due::Nothing);
    }

    #[test]
    fn a_probe_that_could_not_be_sent_or_answered_yet_counts_from_when_it_can() {
        let mut clock = clock();
        clock.timeouts.probe(clock.at(1));
        clock.timeouts.blocked(clock.at(1));
        assert_eq!(clock.due(20), Due::Nothing);
        clock.timeouts.written(clock.at(20), 1, true);
        assert_eq!(clock.due(24), Due::Nothing);
        clock.timeouts.reading_paused(clock.at(24));
        assert_eq!(clock.due(28), Due::Nothing);
        assert_eq!(clock.due(29), Due::Cut("silent"));
    }

    #[test]
    fn a_connection_in_use_is_never_idle() {
        let mut clock = clock();
        clock.timeouts.received(clock.at(299), 1, true);
        assert_eq!(clock.due(300), Due::Idle);
        let now = clock.at(300);
        assert_eq!(clock.timeouts.due(now, &clock.settings, true), Due::Nothing);
    }

    #[test]
    fn a_message_may_take_any_time_while_it_keeps_the_least_pace_and_not_once_it_stops() {
        let mut clock = clock();
        for secs in 10..=1000 {
            clock.timeouts.received(clock.at(secs), pace::MIN_BYTES_PER_SECOND.into(), false);
            assert_eq!(clock.due(secs), Due::Nothing, "neither late nor idle");
        }
        clock.timeouts.received(clock.at(1000), 1 << 20, false);
        assert_eq!(clock.due(1059), Due::Ping);
        assert_eq!(clock.due(1060), Due::Cut("message_timeout"));
    }

    #[test]
    fn no_time_out_counts_while_the_kernel_sends_a_long_message_and_then_the_socket_rests_again() {
        let mut clock = clock();
        clock.timeouts.written(clock.at(0), 100, true);
        clock.timeouts.check_sending(clock.at(0), || panic!("a short message costs no system calls"));
        clock.timeouts.written(clock.at(0), 1 << 20, false);
        for secs in 1..=1000 {
            clock.timeouts.check_sending(clock.at(secs), || true);
            assert_eq!(clock.due(secs), Due::Nothing);
        }
        clock.timeouts.written(clock.at(1000), 100, true);
        assert_eq!(clock.timeouts.quiet_for(clock.at(1000), &clock.settings, true), None);
        clock.timeouts.check_sending(clock.at(1001), || false);
        clock.timeouts.check_sending(clock.at(1001), || panic!("nothing was written since"));
        assert_eq!(clock.timeouts.quiet_for(clock.at(1001), &clock.settings, true), Some(Duration::from_secs(41)));
        assert_eq!(clock.due(1090), Due::Cut("silent"));
    }

    #[test]
    fn a_message_that_only_trickles_is_cut() {
        let mut clock = clock();
        for secs in 10..70 {
            clock.timeouts.received(clock.at(secs), 1, false);
            assert_eq!(clock.due(secs), Due::Nothing);
        }
        assert_eq!(clock.due(71), Due::Cut("message_timeout"));
        clock.timeouts.received(clock.at(71), 1, true);
        assert_eq!(clock.due(71), Due::Nothing);
    }

    #[test]
    fn a_socket_that_takes_nothing_is_cut_and_one_that_takes_little_is_not() {
        let mut clock = clock();
        clock.timeouts.received(clock.at(25), 1, true);
        clock.timeouts.blocked(clock.at(1));
        clock.timeouts.blocked(clock.at(20));
        assert_eq!(clock.due(30), Due::Nothing);
        clock.timeouts.written(clock.at(30), 1, false);
        assert_eq!(clock.due(54), Due::Nothing);
        assert_eq!(clock.due(60), Due::Cut("write_timeout"));
        clock.timeouts.written(clock.at(60), 1, true);
        assert_eq!(clock.due(67), Due::Ping);
    }

    #[test]
    fn a_close_that_is_not_answered_ends_anyway() {
        let mut clock = clock();
        clock.timeouts.closing(clock.at(0));
        assert_eq!(clock.due(4), Due::Nothing);
        assert_eq!(clock.due(5), Due::Cut("close_timeout"));
    }

    #[test]
    fn a_client_has_time_to_read_everything_before_it_must_answer_the_close() {
        let mut clock = clock();
        clock.timeouts.closing(clock.at(0));
        clock.timeouts.blocked(clock.at(0));
        assert_eq!(clock.due(29), Due::Nothing);
        clock.timeouts.written(clock.at(29), 1, false);
        assert_eq!(clock.due(58), Due::Nothing);
        clock.timeouts.written(clock.at(58), 1, true);
        assert_eq!(clock.due(62), Due::Nothing);
        assert_eq!(clock.due(63), Due::Cut("close_timeout"));
    }

    #[test]
    fn a_client_that_does_not_read_the_close_is_cut() {
        let mut clock = clock();
        clock.timeouts.closing(clock.at(0));
        clock.timeouts.blocked(clock.at(0));
        assert_eq!(clock.due(29), Due::Nothing);
        assert_eq!(clock.due(30), Due::Cut("write_timeout"));
    }
}
