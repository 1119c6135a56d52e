//! The rule by which users share a limited resource, so that one greedy user cannot take all of it.
//!
//! Anybody may use the first nine tenths. Beyond that, a user gets more only while it holds no more than would remain
//! free. The heaviest user is therefore refused first, the next one takes at most half of the rest, and a newcomer
//! finds room until the very end. Network switches share their buffers in the same way, under the name *dynamic
//! thresholds*.

/// Returns the highest total use of `limit` at which a user who holds `held` may still be granted more.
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
