//! Clusters whose members and links fail. A [`Load`](load::Load) writes and reads all the time
//! through all members, and checks that acknowledged writes are kept and that reads are current.

mod catch_up;
mod downgrade;
mod failures;
mod leases;
mod load;
mod membership;
mod partitions;
mod peer_tls;
mod repair;
mod services;
mod starts;
mod upgrade;
