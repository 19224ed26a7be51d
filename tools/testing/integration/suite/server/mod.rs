//! A single server process: start, stop, HTTP endpoints, a full or stalled disk, little memory,
//! large responses, and logs.

mod auto_compaction;
mod etcd_flags;
mod fairness;
mod first_start;
mod full_disk;
mod http_endpoints;
mod large_responses;
mod listen_urls;
mod logs;
mod memory_limit;
mod range_stream;
mod resource_limits;
mod slow_clients;
mod stalled_disk;
mod start;
mod stop;
mod systemd;
mod waiting;
