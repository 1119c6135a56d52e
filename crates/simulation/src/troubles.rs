//! When which node or line had a fault. The manual promises less during a fault, and the checks look that up here.

use std::time::Duration;

use crate::trace;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trouble {
    /// The node is stopped, or not ready yet.
    Down(usize),
    Paused(usize),
    Slow(usize),
    /// The node is being evacuated and replaced, which its clients should not notice.
    Replaced(usize),
    /// Nothing passes between two nodes.
    Cut(usize, usize),
    /// Only gossip passes between them.
    Unlinked(usize, usize),
}

impl Trouble {
    /// The node that has it, or one of the two.
    pub fn node(self) -> usize {
        match self {
            Self::Down(node) | Self::Paused(node) | Self::Slow(node) | Self::Replaced(node) => node,
            Self::Cut(node, _) | Self::Unlinked(node, _) => node,
        }
    }

    pub fn is_of(self, node: usize) -> bool {
        matches!(self, Self::Down(it) | Self::Paused(it) | Self::Slow(it) | Self::Replaced(it) if it == node)
    }

    pub fn is_between(self, one: usize, other: usize) -> bool {
        matches!(self, Self::Cut(a, b) | Self::Unlinked(a, b) if [(a, b), (b, a)].contains(&(one, other)))
    }

    /// Whether it keeps two nodes from working together.
    pub fn parts(self, one: usize, other: usize) -> bool {
        self.is_of(one) || self.is_of(other) || self.is_between(one, other)
    }
}

/// Each trouble with its start and, once it is over, its end.
#[derive(Default)]
pub struct Troubles(Vec<(Trouble, Duration, Option<Duration>)>);

impl Troubles {
    pub fn begin(&mut self, trouble: Trouble) {
        self.0.push((trouble, trace::now(), None));
    }

    pub fn end(&mut self, trouble: Trouble) {
        if let Some((.., end)) = self.0.iter_mut().find(|(it, _, end)| *it == trouble && end.is_none()) {
            *end = Some(trace::now());
        }
    }

    pub fn present(&self) -> impl Iterator<Item = Trouble> {
        self.0.iter().filter(|(.., end)| end.is_none()).map(|(trouble, ..)| *trouble)
    }

    /// The troubles that there were at some time within `span` before `until`.
    pub fn before(&self, until: Duration, span: Duration) -> impl Iterator<Item = Trouble> {
        let overlaps =
            move |start: Duration, end: Option<Duration>| start <= until && end.is_none_or(|end| end + span >= until);
        self.0.iter().filter(move |(_, start, end)| overlaps(*start, *end)).map(|(trouble, ..)| *trouble)
    }

    /// The troubles that have ended in the last `span`.
    pub fn ended(&self, span: Duration) -> impl Iterator<Item = Trouble> {
        let is_recent = move |end: Duration| end + span >= trace::now();
        self.0.iter().filter(move |(.., end)| end.is_some_and(is_recent)).map(|(trouble, ..)| *trouble)
    }

    /// The troubles of the last `span`.
    pub fn recent(&self, span: Duration) -> impl Iterator<Item = Trouble> {
        self.before(trace::now(), span)
    }
}
