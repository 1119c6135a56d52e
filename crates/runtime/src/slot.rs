//! A slot for a component that is created after the one that calls it, and that can be released again.
//!
//! Components that call each other keep references to each other. A node that stops clears the slots, so that its
//! components are dropped and the resources that they hold, such as the store, are closed.

use std::sync::Arc;

use parking_lot::RwLock;

/// Holds one component, or none.
pub struct Slot<T: ?Sized> {
    part: RwLock<Option<Arc<T>>>,
}

impl<T: ?Sized> Default for Slot<T> {
    fn default() -> Self {
        Self { part: RwLock::new(None) }
    }
}

impl<T: ?Sized> Slot<T> {
    /// Stores `part`, unless the slot is filled.
    pub fn fill(&self, part: Arc<T>) {
        self.part.write().get_or_insert(part);
    }

    /// Stores `part` in place of the present component, without a moment in which the slot is empty.
    pub fn replace(&self, part: Arc<T>) {
        *self.part.write() = Some(part);
    }

    /// The component, if the slot is filled.
    #[must_use]
    pub fn get(&self) -> Option<Arc<T>> {
        self.part.read().clone()
    }

    /// Whether the slot is filled.
    #[must_use]
    pub fn is_filled(&self) -> bool {
        self.part.read().is_some()
    }

    /// Releases the component.
    pub fn clear(&self) {
        self.part.write().take();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_value_stays_until_it_is_released() {
        let slot = Slot::default();
        let part: Arc<str> = "first".into();
        slot.fill(part.clone());
        slot.fill("second".into());
        assert_eq!((slot.get().as_deref(), slot.is_filled()), (Some("first"), true));
        slot.clear();
        assert_eq!((slot.get(), Arc::strong_count(&part)), (None, 1));
    }
}
