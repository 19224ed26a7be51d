//! Metrics of the memory for requests and responses.

use urd_rpc::fair::MemoryBudget;

use super::page::MetricsPage;

/// Renders the process' memory limit, and the use of its budget for requests and responses.
pub(super) fn render(page: &mut MetricsPage, memory: &MemoryBudget) {
    let help = "Memory that the process may use, in bytes (--memory-limit).";
    page.gauge("urd_memory_limit_bytes", help, memory.limit());
    let help = "The part of it for requests and responses.";
    page.gauge("urd_memory_requests_limit_bytes", help, memory.budget());
    let help = "Memory that requests and responses of clients use.";
    page.gauge("urd_memory_requests_bytes", help, memory.used());
    let help = "Large reads that wait for their turn or for memory.";
    page.gauge("urd_memory_reads_waiting", help, memory.waiting());
    let help =
        "Requests refused under memory pressure, or because their client has too many under way.";
    page.counter("urd_memory_requests_refused_total", help, memory.refused());
}
