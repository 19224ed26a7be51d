//! The process and its machine: CPUs, memory, threads, signals and the service manager.

pub(super) mod cpus;
pub(super) mod executor;
pub(super) mod memory_limit;
pub(super) mod memory_pressure;
pub(super) mod progress;
pub(super) mod resources;
pub(super) mod service_manager;
pub(super) mod stop;
pub(super) mod supervisor;
