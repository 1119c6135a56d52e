//! The one rule by which users share something that runs short.
//!
//! Anybody may use the first nine tenths. Beyond that, a user gets more only while it holds no more than would be left.
//! So the heaviest user is refused first, the next takes at most half of the rest, and a newcomer finds room until the
//! end. Switches share their buffers in the same way, as *dynamic thresholds*.

/// Returns how much of `limit` may be in use after a user that holds `held` has taken more.
#[must_use]
pub fn ceiling(limit: u64, held: u64) -> u64 {
    limit - held.min(limit / 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_greedy_user_leaves_room_for_the_next() {
        let mut used = 0;
        let taken = [(); 4].map(|()| {
            let before = used;
            while used < ceiling(1000, used - before) {
                used += 1;
            }
            used - before
        });
        assert_eq!(taken, [900, 50, 25, 13]);
    }
}
