//! Tells apart the stores that the chunks of one message go to.
//!
//! A connection may have broken because its node has died, and behind a load balancer the client cannot ask that node.
//! A message therefore counts as stored only when one store has confirmed all its chunks. The progress at each store is
//! kept, so that an upload also ends if a balancer sends each new connection to the next node.

/// The most stores that one message tries, which ends an upload to a node that keeps losing its store.
const MAX_STORES: usize = 64;

/// The stores that a message has met.
#[derive(Debug, Default)]
pub(super) struct Stores {
    known: Vec<String>,
}

impl Stores {
    /// Numbers the store behind a new connection, counting from zero.
    pub(super) fn number(&mut self, store_id: &str) -> Result<usize, String> {
        if let Some(number) = self.known.iter().position(|known| known == store_id) {
            return Ok(number);
        }
        if self.known.len() == MAX_STORES {
            return Err(format!(
                "the connection has broken at {MAX_STORES} nodes, and none of them has all its chunks"
            ));
        }
        self.known.push(store_id.to_owned());
        Ok(self.known.len() - 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_tries_a_limited_number_of_stores() {
        let mut stores = Stores::default();
        assert!((0..MAX_STORES).all(|number| stores.number(&number.to_string()) == Ok(number)));
        assert!(stores.number("another").is_err() && stores.number("1") == Ok(1));
    }
}
