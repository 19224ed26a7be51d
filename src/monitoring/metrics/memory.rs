//! Metrics of the memory for requests and responses.

use urd_memory::{Kind, Pool};

use super::page::MetricsPage;

#[derive(Clone, Copy)]
pub struct MemoryUse<'a> {
    pub limit: u64,
    pub pool: &'a Pool,
    pub reads_awaiting_turn: usize,
}

pub(super) fn render(page: &mut MetricsPage, memory: MemoryUse<'_>) {
    let MemoryUse { limit, pool, reads_awaiting_turn } = memory;
    let for_calls = [Kind::Requests, Kind::Buffers, Kind::Work].map(|kind| pool.used(kind));
    let lasting = pool.used(Kind::Lasting);
    #[rustfmt::skip] // Keeps the form of a table.
    page.gauges(&[
        ("urd_memory_limit_bytes", "Memory that the process may use, in bytes (--memory-limit).", &limit),
        ("urd_memory_requests_limit_bytes", "Part of the memory limit that is available for requests and responses, in bytes.", &pool.for_calls()),
        ("urd_memory_requests_bytes", "Memory used by client requests and responses.", &for_calls.iter().sum::<usize>()),
        ("urd_memory_reads_waiting", "Large reads waiting for their turn or for memory.", &(reads_awaiting_turn + pool.waiting(Kind::Work))),
        ("urd_memory_connections_bytes", "Memory used by the state of client connections, streams and watchers.", &(pool.used(Kind::Connections) + lasting)),
        ("urd_memory_connections_limit_bytes", "Part of the memory limit that is available for client connections, streams and watchers, in bytes.", &(pool.room(Kind::Connections) + lasting)),
        ("urd_memory_uploads_waiting", "Large requests waiting for memory before they may arrive.", &pool.waiting(Kind::Requests)),
    ]);
    let help = "Requests, streams and connections that were refused or ended for lack of memory.";
    page.counter("urd_memory_requests_refused_total", help, pool.refusals());
}
