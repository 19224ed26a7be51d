//! The surroundings in which standby clusters run the product's replicator and switch: their
//! [`link`] to the source, the replicator's [`host`], the [`clients`] of all clusters, and the
//! checker of the [`copies`].

pub(super) mod clients;
pub(super) mod copies;
pub(super) mod host;
pub(super) mod link;
