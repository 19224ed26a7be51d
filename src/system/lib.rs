//! The process and its machine: CPUs, memory, threads, signals, the log and the service manager.
//! Members and proxies use it.

pub mod certificate;
pub mod clock;
pub mod cpus;
mod error;
pub mod executor;
pub mod logging;
pub mod memory_limit;
pub mod memory_pressure;
pub mod process;
pub mod progress;
pub mod resources;
pub mod service_manager;
pub mod stop;

pub use self::error::{FileError, SystemError};
