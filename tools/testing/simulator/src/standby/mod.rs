//! A standby cluster's surroundings: the [`source`] that it copies, and the [`follower`] that
//! proposes the steps of the copy.

pub(super) mod follower;
pub(super) mod source;
