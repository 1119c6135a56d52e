//! Tells apart the stores that the chunks of one message go to.
//!
//! A connection may have broken because its node has died, and behind a load balancer the client cannot ask that node.
//! A message therefore counts as stored only when one store has confirmed all its chunks. The progress at each store is
//! kept, so that an upload also ends if a balancer sends each new connection to the next node.

/// The most stores that one message tries, which ends an upload to a node that keeps losing its store.
const MAX_STORES: usize = 64;

/// A node of 0.5.0 names no store, so a new connection may lead to any. After this many, a URL is taken to mean one
/// store, or no large message would get through a bad line.
const MAX_DOUBTS: usize = 3;

#[derive(Debug, PartialEq, Eq)]
enum Store {
    Named(String),
    Unnamed { node: usize, doubts: usize },
}

/// The stores that a message has met.
#[derive(Debug, Default)]
pub(super) struct Stores {
    known: Vec<Store>,
    doubts: usize,
}

impl Stores {
    /// Numbers the store behind a new connection, counting from zero. `node` is the index of the connection's URL.
    pub(super) fn number(&mut self, store_id: Option<&str>, node: usize) -> Result<usize, String> {
        let store = store_id.map_or(Store::Unnamed { node, doubts: self.doubts }, |id| Store::Named(id.to_owned()));
        self.doubts = MAX_DOUBTS.min(self.doubts + usize::from(store_id.is_none()));
        if let Some(number) = self.known.iter().position(|known| *known == store) {
            return Ok(number);
        }
        if self.known.len() == MAX_STORES {
            return Err(format!(
                "the connection has broken at {MAX_STORES} nodes, and none of them has all its chunks"
            ));
        }
        self.known.push(store);
        Ok(self.known.len() - 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_names_no_store_is_doubted_a_few_times_for_each_message() {
        let mut stores = Stores::default();
        let connections =
            [(Some("a"), 0), (None, 0), (None, 0), (None, 0), (None, 0), (None, 0), (None, 1), (Some("a"), 1)];
        assert_eq!(connections.map(|(id, node)| stores.number(id, node).unwrap()), [0, 1, 2, 3, 4, 4, 5, 0]);
    }

    #[test]
    fn a_message_tries_a_limited_number_of_stores() {
        let mut stores = Stores::default();
        assert!((0..MAX_STORES).all(|number| stores.number(Some(&number.to_string()), 0) == Ok(number)));
        assert!(stores.number(Some("another"), 0).is_err() && stores.number(Some("1"), 0) == Ok(1));
    }
}
