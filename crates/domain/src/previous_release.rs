//! What the last release reads on the wire, and this version only writes. Such values stand here as constants, so that
//! they can all go when [`OLDEST`](crate::release::OLDEST) is raised. Release 0.6.0 needs none.
