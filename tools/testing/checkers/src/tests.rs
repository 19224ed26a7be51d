//! Valid histories pass. Each checker finds the error in a history that was made invalid for it.

mod generator;
mod histories;
mod leases;
mod models;
mod watches;
