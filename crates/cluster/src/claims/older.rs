//! What nodes of older releases need instead of the [comparison](crate::comparison). [`crate::capabilities`] lists
//! those releases.

mod compare;
mod hand_over;
