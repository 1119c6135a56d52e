//! What happens to the nodes and their lines, and what the operator does. Each fault mends itself before it returns.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use rand::seq::IteratorRandom;
use tokio::time::{sleep, timeout};
use waystation::runtime::drain_state::DrainOptions;

use crate::machine::Speed;
use crate::node::{Disk, Node};
use crate::plan::{Fault, pick};
use crate::stores;
use crate::trace::{self, About};
use crate::troubles::Trouble;
use crate::world::{END_OF_FAULTS, Power, World, has_faults, linger, random_time, within};

/// The address of the machine on which all clients run.
pub const CLIENTS: std::net::Ipv4Addr = std::net::Ipv4Addr::new(198, 51, 100, 200);

/// How long a node may take to start, or to leave service.
const STEP_TIME: Duration = Duration::from_secs(120);

/// Causes one fault after the other until their time is up.
pub async fn cause(world: Rc<World>) -> anyhow::Result<()> {
    loop {
        linger(1_000..=pick(&[4_000, 12_000, 35_000])).await;
        if !has_faults() {
            return Ok(());
        }
        let is_slow = |node: &Node| world.troubles.borrow().present().any(|it| it == Trouble::Slow(node.number));
        let free = world.nodes.iter().filter(|node| !node.is_taken.get() && !is_slow(node));
        let Some(node) = free.choose(&mut rand::rng()) else { continue };
        node.is_taken.set(true);
        world.cause(pick(&world.plan.faults), node).await?;
        node.is_taken.set(false);
    }
}

/// Slows down a neighbour of some of the nodes that start. It has the most to do then, and two independent faults would
/// seldom meet in those seconds.
pub async fn strain(world: Rc<World>) {
    let mut changes = world.changed.subscribe();
    while let Ok(Ok(())) = timeout(END_OF_FAULTS.saturating_sub(trace::now()), changes.changed()).await {
        let changed = *changes.borrow();
        let is_starting = world.nodes[changed].process().is_none();
        let neighbour = world.neighbours(changed).filter(|node| world.is_well(node)).choose(&mut rand::rng());
        if let Some(neighbour) = neighbour.filter(|_| is_starting && has_faults() && rand::random()) {
            world.slow_down(neighbour, random_time(1_000..=10_000)).await;
            changes.mark_unchanged();
        }
    }
}

/// Erases a user now and then. If the operator is told that all stores have done it, none may have that user's mail.
pub async fn erase(world: Rc<World>) {
    while has_faults() {
        tokio::select! {
            () = linger(1_000..=25_000) => {}
            _ = world.next_change(), if rand::random_bool(0.5) => {}
        }
        let Some(node) = world.nodes.iter().filter(|node| world.is_well(node)).choose(&mut rand::rng()) else {
            continue;
        };
        let Some(process) = node.process() else { continue };
        let waiting = world.stored_messages().map(|(number, _)| world.history.borrow().messages[number].to);
        let Some(user) = waiting.choose(&mut rand::rng()) else { continue };
        let (id, key) = (world.users[user].id.clone(), world.users[user].key.public_key().0);
        trace::note(About::User(user), format_args!("the operator erases u{user} at {}", node.name()));
        let purge = world.history.borrow_mut().begin_purge(user, true);
        let erasing = process.runtime.spawn(async move {
            let erased = process.mailbox.erase(&id, Some(key)).await;
            erased.map(|erased| erased.roll.is_complete())
        });
        let Ok(erased) = erasing.await else { continue };
        trace::note(About::User(user), format_args!("whether u{user} is erased everywhere: {erased:?}"));
        world.history.borrow_mut().end_purge(purge, erased.is_ok().then_some(node.number));
        let history = world.history.borrow();
        let is_covered = |number: usize| history.covers(&history.purges[purge], &history.messages[number]);
        if erased.is_ok_and(|is_everywhere| is_everywhere)
            && let Some((number, holder)) = world.stored_messages().find(|(number, _)| is_covered(*number))
            && !history.messages[number].has_returned
            && !history.lacks_witness
        {
            world.fail_message(
                number,
                format_args!("an erasure is confirmed while a store has mail ({})", holder.name()),
            );
        }
    }
}

impl World {
    async fn cause(&self, fault: Fault, node: &Node) -> anyhow::Result<()> {
        let number = node.number;
        match fault {
            Fault::Crash => self.reboot(node, "is killed", None).await,
            Fault::Restart => {
                self.begin(Trouble::Down(number));
                self.drain(node, false).await;
                let is_empty = stores::usage(node).blobs == 0;
                self.reboot(node, "has stopped", None).await;
                if is_empty {
                    self.check_witnesses(node, Trouble::Down(number));
                }
                self.end(Trouble::Down(number));
            }
            Fault::Pause => self.pause(node, outage()).await,
            Fault::Starvation => {
                for _ in (0..rand::random_range(3..12)).take_while(|_| has_faults()) {
                    self.pause(node, random_time(500..=3_500)).await;
                    sleep(random_time(10..=pick(&[50, 400]))).await;
                }
            }
            Fault::Partition => {
                let rule = rand::random_range(0..3);
                let is_with = |other: &&Rc<Node>| match rule {
                    _ if other.number == number => true,
                    0 => false,
                    1 => other.region == node.region,
                    _ => rand::random(),
                };
                let (side, rest): (Vec<_>, Vec<_>) = self.nodes.iter().partition(is_with);
                let cuts = side.iter().flat_map(|one| rest.iter().map(|other| Trouble::Cut(one.number, other.number)));
                let names: Vec<_> = side.iter().map(|node| node.name()).collect();
                self.cut(cuts.collect(), format!("a partition around {}", names.join(", "))).await;
            }
            Fault::Cut => {
                let Some(other) = self.neighbours(number).choose(&mut rand::rng()) else { return Ok(()) };
                let (trouble, what) = pick(&[
                    (Trouble::Cut(number, other.number), "a cut"),
                    (Trouble::Unlinked(number, other.number), "a cut of TCP"),
                ]);
                self.cut(vec![trouble], format!("{what} between {} and {}", node.name(), other.name())).await;
            }
            Fault::SlowStore => self.slow_down(node, outage()).await,
            Fault::WrongClock => self.set_clock(node),
            Fault::Evacuation => self.replace(node).await?,
            Fault::LostVolume | Fault::Restore if node.is_in_memory => {}
            Fault::LostVolume => self.lose_volume(node).await?,
            Fault::Restore => self.restore(node).await?,
        }
        Ok(())
    }

    fn is_well(&self, node: &Node) -> bool {
        !self.troubles.borrow().present().any(|it| it.is_of(node.number))
    }

    pub fn set_clock(&self, node: &Node) {
        let ahead = rand::random_range(-self.plan.clock_error_ms..=self.plan.clock_error_ms);
        note(node, format_args!("has a clock that is {ahead} ms ahead"));
        node.machine.state.lock().clock_ahead_ms = ahead;
    }

    /// How far a clock can be set back. A node with a new disk waits for that long, because it has no record of its
    /// last run, and the clock alone must show that the next one is later.
    fn clock_range(&self) -> Duration {
        Duration::from_millis(2 * self.plan.clock_error_ms.unsigned_abs())
    }

    async fn cut(&self, cuts: Vec<Trouble>, what: String) {
        trace::note(About::Cluster, format_args!("{what} begins"));
        cuts.iter().for_each(|cut| self.begin(*cut));
        sleep(outage()).await;
        trace::note(About::Cluster, format_args!("{what} ends"));
        cuts.iter().for_each(|cut| self.end(*cut));
    }

    async fn slow_down(&self, node: &Node, time: Duration) {
        let speed = pick(&[Speed::Slow(300), Speed::Slow(3_000), Speed::Slow(8_000), Speed::Stalled]);
        self.begin(Trouble::Slow(node.number));
        for (speed, time) in [(speed, time), (Speed::Normal, Duration::from_secs(8))] {
            note(node, format_args!("has a store that is {speed:?}"));
            node.machine.speed.send_replace(speed);
            sleep(time).await;
        }
        self.end(Trouble::Slow(node.number));
    }

    async fn pause(&self, node: &Node, time: Duration) {
        note(node, format_args!("is paused for {time:.1?}"));
        self.begin(Trouble::Paused(node.number));
        node.machine.state.lock().paused = Some(Vec::new());
        sleep(time).await;
        let waiting = node.machine.state.lock().paused.take();
        waiting.into_iter().flatten().for_each(std::task::Waker::wake);
        self.end(Trouble::Paused(node.number));
    }

    /// Ends the node's process, and starts it after an outage, with `other_disk` if there is one.
    async fn reboot(&self, node: &Node, why: &str, other_disk: Option<Disk>) {
        self.begin(Trouble::Down(node.number));
        self.switch_off(node, why).await;
        if let Some(disk) = other_disk {
            node.disk.replace(disk);
        }
        sleep(outage()).await;
        self.switch_on(node).await;
        self.end(Trouble::Down(node.number));
    }

    async fn switch_off(&self, node: &Node, why: &str) {
        note(node, why);
        self.power.borrow_mut().push(Power::Off(node.number));
        // The step in which this is asked for still runs to its end.
        sleep(Duration::from_millis(80)).await;
    }

    async fn switch_on(&self, node: &Node) {
        note(node, "starts");
        self.power.borrow_mut().push(Power::On(node.number));
        self.changed.send_replace(node.number);
        match within(STEP_TIME, || node.process.borrow().is_some()).await {
            true => note(node, "is ready"),
            false => self.fail([], format_args!("a node does not become ready ({})", node.name())),
        }
        self.changed.send_replace(node.number);
    }

    /// Has the node leave service, and returns whether it says that it has handed everything over.
    async fn drain(&self, node: &Node, evacuate: bool) -> bool {
        let Some(process) = node.process() else { return false };
        self.history.borrow_mut().has_evacuated |= evacuate;
        note(node, if evacuate { "is evacuated" } else { "drains" });
        let (drain, options) = (process.drain.clone(), DrainOptions { evacuate, stay: false });
        process.runtime.spawn(async move { drain.begin("the operator", STEP_TIME / 2, false, options) });
        if !within(STEP_TIME, || node.process.borrow().is_none()).await {
            self.fail([], format_args!("a node does not leave service ({})", node.name()));
        }
        process.drain.now().is_evacuated
    }

    /// Evacuates a node and, if that succeeds, gives it an empty disk.
    async fn replace(&self, node: &Node) -> anyhow::Result<()> {
        // Without its last node, a region cannot be reached.
        let is_last = self.neighbours(node.number).all(|other| other.is_taken.get());
        let trouble = if is_last { Trouble::Down(node.number) } else { Trouble::Replaced(node.number) };
        self.begin(trouble);
        if self.drain(node, true).await {
            self.check_witnesses(node, trouble);
            self.switch_off(node, "has handed everything over, and gets an empty disk").await;
            node.disk.replace(Disk::empty()?);
            if self.plan.faults.contains(&Fault::WrongClock) {
                self.set_clock(node);
            }
            sleep(random_time(500..=5_000) + self.clock_range()).await;
            self.switch_on(node).await;
            self.check_witnesses(node, trouble);
        } else {
            self.reboot(node, "has stopped with data left", None).await;
        }
        self.end(trouble);
        Ok(())
    }

    /// Notes if a node leaves without blobs, or returns after that, out of sight of all its neighbours. They then take
    /// a new disk for a lost one, or do not miss the node. With a new disk, it cannot know that they exist.
    fn check_witnesses(&self, node: &Node, own: Trouble) {
        let is_apart = |other: &Rc<Node>| {
            // Gossip goes on beside a slow disk.
            let parts =
                |it: Trouble| it != own && !matches!(it, Trouble::Slow(_)) && it.parts(node.number, other.number);
            self.troubles.borrow().recent(Duration::from_secs(5)).any(parts)
        };
        let has_neighbours = self.neighbours(node.number).next().is_some();
        self.history.borrow_mut().lacks_witness |= has_neighbours && self.neighbours(node.number).all(is_apart);
    }

    /// Starts a node with an empty disk. The operator accepts the loss, or finds the old disk.
    async fn lose_volume(&self, node: &Node) -> anyhow::Result<()> {
        let Some(old) = self.swap_disk(node, "loses its disk", Disk::empty()?).await else { return Ok(()) };
        linger(2_000..=25_000).await;
        if rand::random() {
            self.dismiss(node).await;
        } else if self.drain(node, true).await {
            let returned = self.messages_on(&old.volume);
            self.reboot(node, "gets its old disk back", Some(old)).await;
            returned.into_iter().for_each(|number| self.history.borrow_mut().messages[number].lost_with = None);
        } else {
            self.reboot(node, "has stopped with data left", None).await;
        }
        self.end(Trouble::Down(node.number));
        Ok(())
    }

    /// Makes a backup, and later starts the node from it.
    async fn restore(&self, node: &Node) -> anyhow::Result<()> {
        note(node, "is backed up");
        let backup = node.volume().copy();
        linger(1_000..=40_000).await;
        if self.swap_disk(node, "is restored from its backup", Disk::restored(backup)?).await.is_none() {
            return Ok(());
        }
        linger(5_000..=20_000).await;
        self.dismiss(node).await;
        self.end(Trouble::Down(node.number));
        Ok(())
    }

    /// Kills a node, and starts it with another disk. It counts as down until the caller says otherwise. Does nothing
    /// unless a neighbour has known the node for a while, because otherwise nobody could notice the loss.
    async fn swap_disk(&self, node: &Node, why: &str, disk: Disk) -> Option<Disk> {
        let number = node.number;
        let is_witness = |other: &Rc<Node>| {
            let is_apart = |trouble: Trouble| trouble.parts(number, other.number);
            !other.is_in_memory
                && !other.is_taken.get()
                && !self.troubles.borrow().recent(Duration::from_secs(5)).any(is_apart)
        };
        let witness = self.neighbours(number).find(|other| is_witness(other))?;
        witness.is_taken.set(true);
        self.begin(Trouble::Down(number));
        self.switch_off(node, why).await;
        let kept: BTreeSet<_> = self.messages_on(&disk.volume).into_iter().collect();
        let is_restored = disk.is_backup();
        let old = node.disk.replace(disk);
        {
            let mut history = self.history.borrow_mut();
            history.last_loss = Some(trace::now());
            kept.iter().for_each(|number| history.messages[*number].has_returned = true);
            for (abroad, _) in self.stored_messages().filter(|(_, holder)| holder.region != node.region) {
                let message = &mut history.messages[abroad];
                message.is_untraced |= message.stored.is_some_and(|it| self.nodes[it.node].region == node.region);
            }
            for lost in self.messages_on(&old.volume).into_iter().filter(|number| !kept.contains(number)) {
                trace::note(About::Message(lost), format_args!("m{lost} is lost with the disk of {}", node.name()));
                let message = &mut history.messages[lost];
                message.lost_with = Some(number);
                // Whoever restores a node knows that what it has accepted since the backup is gone.
                message.is_given_up |= is_restored && message.stored.is_none_or(|stored| stored.node == number);
            }
        }
        sleep(outage() + self.clock_range()).await;
        self.switch_on(node).await;
        // A partition may have begun since.
        self.check_witnesses(node, Trouble::Down(number));
        sleep(Duration::from_secs(3)).await;
        witness.is_taken.set(false);
        Some(old)
    }

    /// Accepts the loss of a node's data, if a node of its region reports one.
    pub async fn dismiss(&self, node: &Node) {
        let Ok(id) = node.name().parse::<waystation::domain::ids::NodeId>() else { return };
        let is_running = |other: &&Rc<Node>| other.machine.state.lock().paused.is_none();
        for other in self.nodes.iter().filter(|other| other.region == node.region).filter(is_running) {
            let Some(process) = other.process() else { continue };
            let is_reported = process.metrics.problems.losses().iter().any(|loss| loss.subject == node.name());
            let Some(dismissals) = process.dismissals.filter(|_| is_reported) else { continue };
            note(node, format_args!("has a loss, which the operator dismisses at {}", other.name()));
            let is_founded = self.history.borrow().last_loss.is_some() || self.history.borrow().lacks_witness;
            if !is_founded && !node.is_in_memory {
                self.fail([], format_args!("a loss is reported although no disk was lost ({})", node.name()));
            }
            for message in &mut self.history.borrow_mut().messages {
                message.is_given_up |= message.lost_with == Some(node.number);
            }
            let id = id.clone();
            if let Ok(Ok(_)) = process.runtime.spawn(async move { dismissals.dismiss(id).await }).await {
                return;
            }
        }
    }

    fn begin(&self, trouble: Trouble) {
        self.troubles.borrow_mut().begin(trouble);
        self.switch_lines(trouble);
    }

    fn end(&self, trouble: Trouble) {
        self.troubles.borrow_mut().end(trouble);
        self.switch_lines(trouble);
    }

    /// Holds or releases the lines that a trouble concerns, each of which may have others too.
    fn switch_lines(&self, changed: Trouble) {
        self.changed.send_replace(changed.node());
        let present: Vec<_> = self.troubles.borrow().present().collect();
        let switch = |a, b, is_held| if is_held { turmoil::hold(a, b) } else { turmoil::release(a, b) };
        for one in &self.nodes {
            let is_paused = |node: &Node| present.contains(&Trouble::Paused(node.number));
            if changed == Trouble::Paused(one.number) {
                switch(one.machine.ip, CLIENTS.into(), is_paused(one));
            }
            let mut unreachable = Vec::new();
            for other in self.nodes.iter().filter(|other| other.number != one.number) {
                let mut cuts = present.iter().filter(|trouble| trouble.is_between(one.number, other.number));
                if changed.parts(one.number, other.number) {
                    switch(
                        one.machine.ip,
                        other.machine.ip,
                        cuts.clone().count() > 0 || is_paused(one) || is_paused(other),
                    );
                }
                unreachable.extend(cuts.any(|cut| matches!(cut, Trouble::Cut(..))).then_some(other.machine.ip));
            }
            one.machine.state.lock().unreachable = unreachable;
        }
    }
}

/// The length of an outage: too short to notice, about as long as the relay's timeouts, or longer than all of them.
fn outage() -> Duration {
    random_time(100..=pick(&[2_500, 10_000, 45_000]))
}

fn note(node: &Node, text: impl std::fmt::Display) {
    trace::note(About::Cluster, format_args!("{} {text}", node.name()));
}
