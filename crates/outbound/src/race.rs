//! Tries the addresses of a name side by side, so that a silent one does not hide the others (RFC 8305).

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::task::Poll;
use std::time::Duration;

use rand::seq::SliceRandom;
use tokio::net::TcpStream;

/// The head start that a connection to one address has over that to the next (RFC 8305, section 5).
pub const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// Most attempts at once, because a client chooses the name of its push service. The oldest gives way to the next.
const MAX_AT_ONCE: usize = 4;

/// The order in which the addresses of a name are tried. A server that hangs still accepts connections, so only another
/// order lets the next attempt get past it.
#[derive(Debug, Clone, Copy)]
pub enum Order {
    /// The order of the system, beginning at this place in it.
    From(usize),
    /// A random order that begins with the address family that the system prefers.
    RandomInFamily,
    /// A random order.
    Random,
}

impl Order {
    /// Puts addresses into this order. IPv4 and IPv6 take turns, because a network tends to break a whole family.
    #[must_use]
    pub fn arrange(self, mut addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
        let mut leads = addresses.first().map(SocketAddr::is_ipv4);
        if !matches!(self, Self::From(_)) {
            addresses.shuffle(&mut rand::rng());
        }
        if matches!(self, Self::Random) {
            leads = addresses.first().map(SocketAddr::is_ipv4);
        }
        let (first, second): (Vec<_>, Vec<_>) = addresses.iter().partition(|address| Some(address.is_ipv4()) == leads);
        let pairs = (0..addresses.len()).flat_map(|place| [first.get(place), second.get(place)]);
        let mut arranged: Vec<SocketAddr> = pairs.flatten().copied().collect();
        if let Self::From(place) = self {
            arranged.rotate_left(place.checked_rem(addresses.len()).unwrap_or(0));
        }
        arranged
    }
}

/// Makes attempt 0, and the next whenever one has failed or `delay` has passed, as long as `count` says that there are
/// more. Returns the first success.
///
/// # Errors
/// The first error, once all attempts have failed.
pub async fn race<T, E, F>(delay: Duration, count: impl Fn() -> usize, attempt: impl Fn(usize) -> F) -> Result<T, E>
where
    F: Future<Output = Result<T, E>>,
{
    let mut running = VecDeque::from([Box::pin(attempt(0))]);
    let (mut begun, mut first_error) = (1, None);
    loop {
        let one_ends = poll_fn(|context| {
            for place in 0..running.len() {
                if let Poll::Ready(result) = running[place].as_mut().poll(context) {
                    running.remove(place);
                    return Poll::Ready(result);
                }
            }
            Poll::Pending
        });
        match tokio::time::timeout(delay, one_ends).await {
            Ok(Ok(won)) => return Ok(won),
            Ok(Err(error)) => first_error = first_error.or(Some(error)),
            Err(_) => {}
        }
        if begun < count() {
            if running.len() == MAX_AT_ONCE {
                running.pop_front();
            }
            running.push_back(Box::pin(attempt(begun)));
            begun += 1;
        } else if let Some(error) = first_error.take_if(|_| running.is_empty()) {
            return Err(error);
        }
    }
}

/// Connects to whichever of `addresses` answers first, and turns Nagle's algorithm off. The caller sets the time-out.
///
/// # Errors
/// The first error, or `NotFound` if there is no address.
pub async fn connect_any(addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    addresses.first().ok_or(io::ErrorKind::NotFound)?;
    let stream = race(ATTEMPT_DELAY, || addresses.len(), |place| TcpStream::connect(addresses[place])).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    const SILENT: (u64, bool) = (3_600_000, false);

    /// Races attempts that take so many milliseconds, and then pass or fail. Returns the outcome and its time.
    async fn outcome(attempts: &[(u64, bool)]) -> (Result<usize, usize>, u128) {
        let attempt = |place: usize| async move {
            let (millis, passes) = attempts[place];
            sleep(Duration::from_millis(millis)).await;
            if passes { Ok(place) } else { Err(place) }
        };
        let begun = Instant::now();
        (race(ATTEMPT_DELAY, || attempts.len(), attempt).await, begun.elapsed().as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn silent_addresses_hide_neither_a_later_nor_a_slow_one() {
        assert_eq!(outcome(&[(10, true), (0, true)]).await, (Ok(0), 10));
        assert_eq!(outcome(&[SILENT, (10, true)]).await, (Ok(1), 260));
        assert_eq!(outcome(&[(3000, true), SILENT]).await, (Ok(0), 3000));
        assert_eq!(outcome(&[SILENT, SILENT, SILENT, SILENT, SILENT, (10, true)]).await, (Ok(5), 1260));
    }

    #[tokio::test(start_paused = true)]
    async fn a_failure_starts_the_next_attempt_and_is_reported_after_the_last() {
        assert_eq!(outcome(&[(10, false), (10, true)]).await, (Ok(1), 20));
        assert_eq!(outcome(&[(10, false), (900, false), (10, false)]).await, (Err(0), 910));
    }

    #[tokio::test(start_paused = true)]
    async fn the_oldest_attempt_ends_when_too_many_run() {
        assert_eq!(outcome(&[(1100, true), SILENT, SILENT, SILENT, (2000, true)]).await, (Ok(4), 3000));
    }

    #[test]
    fn families_take_turns_and_each_address_gets_to_be_the_first() {
        let all = ["[::1]:1", "[::1]:2", "[::1]:3", "127.0.0.1:4"].map(|text| text.parse().unwrap());
        let ports = |order: Order| order.arrange(all.to_vec()).iter().map(SocketAddr::port).collect::<Vec<_>>();
        assert_eq!((ports(Order::From(0)), ports(Order::From(5))), (vec![1, 4, 2, 3], vec![4, 2, 3, 1]));
        let firsts = |order| (0..500).map(|_| ports(order)[0]).collect::<std::collections::BTreeSet<_>>();
        assert_eq!((firsts(Order::RandomInFamily), firsts(Order::Random)), ([1, 2, 3].into(), [1, 2, 3, 4].into()));
        assert!(Order::From(1).arrange(Vec::new()).is_empty());
    }
}
