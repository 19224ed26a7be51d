//! Metrics of the memory for requests and responses.

use urd_rpc::fair::MemoryBudget;

use super::page::MetricsPage;

pub(super) fn render(page: &mut MetricsPage, memory: &MemoryBudget) {
    #[rustfmt::skip] // Keeps the form of a table.
    page.gauges(&[
        ("urd_memory_limit_bytes", "Memory that the process may use, in bytes (--memory-limit).", &memory.limit()),
        ("urd_memory_requests_limit_bytes", "Part of the memory limit that is available for requests and responses, in bytes.", &memory.requests_budget()),
        ("urd_memory_requests_bytes", "Memory used by client requests and responses.", &memory.used()),
        ("urd_memory_reads_waiting", "Large reads waiting for their turn or for memory.", &memory.waiting()),
        ("urd_memory_connections_bytes", "Memory used by the state of client connections and streams.", &memory.connections_used()),
        ("urd_memory_connections_limit_bytes", "Part of the memory limit that is available for client connections and streams, in bytes.", &memory.connections_budget()),
        ("urd_memory_uploads_waiting", "Large requests waiting for memory before they may arrive.", &memory.waiting_uploads()),
    ]);
    let help = "Requests refused under memory pressure.";
    page.counter("urd_memory_requests_refused_total", help, memory.refused());
}
