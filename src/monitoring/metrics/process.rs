//! Metrics of this process from `/proc`: `process_*` as in Prometheus' Go client, and etcd's
//! `os_fd_*`. A metric is missing if the kernel does not provide its value. `urd_io_info` has the
//! choice between io_uring and epoll.

use std::fs;

use rustix::param::{clock_ticks_per_second, page_size};
use rustix::process::{Resource, getrlimit};
use urd_runtime as runtime;

use super::page::MetricsPage;

/// Indexes of fields in `/proc/self/stat`, counted from the field after the command's name. proc(5)
/// counts from 1, and the name is field 2.
mod field {
    pub(super) const USER_TICKS: usize = 14 - 3;
    pub(super) const SYSTEM_TICKS: usize = 15 - 3;
    pub(super) const START_TICKS: usize = 22 - 3;
    pub(super) const VIRTUAL_BYTES: usize = 23 - 3;
    pub(super) const RESIDENT_PAGES: usize = 24 - 3;
}

pub(super) fn render(page: &mut MetricsPage) {
    if let Ok(stat) = fs::read_to_string("/proc/self/stat") {
        render_stat(page, &stat, boot_time_seconds());
    }
    // For an unlimited resource, report `u64::MAX`, as Prometheus' Go client does.
    let limit = |resource| getrlimit(resource).current.unwrap_or(u64::MAX);
    let name = "process_virtual_memory_max_bytes";
    page.gauge(name, "Virtual memory limit, in bytes.", limit(Resource::As));
    let descriptors_max = limit(Resource::Nofile);
    page.gauge("process_max_fds", "Maximum number of open file descriptors.", descriptors_max);
    page.gauge("os_fd_limit", "Maximum number of open file descriptors.", descriptors_max);
    if let Some(open) = open_descriptors() {
        page.gauge("process_open_fds", "Open file descriptors.", open);
        page.gauge("os_fd_used", "Open file descriptors.", open);
    }
    if let Ok(traffic) = fs::read_to_string("/proc/self/net/netstat") {
        render_traffic(page, &traffic);
    }
    render_io(page);
}

fn render_io(page: &mut MetricsPage) {
    let choice = runtime::choice();

    let help = "The I/O backend in use, uring or epoll, and how to enable io_uring.";
    page.info(
        "urd_io_info",
        help,
        &[("advice", &choice.advice().unwrap_or_default()), ("io", &choice.io)],
    );
}

/// Renders the metrics from `/proc/self/stat`. `boot_time` is the machine's boot time, in seconds
/// of Unix time.
fn render_stat(page: &mut MetricsPage, stat: &str, boot_time: Option<u64>) {
    // The fields follow the command's name, which is in parentheses and may itself contain spaces
    // and parentheses.
    let Some((_, fields)) = stat.rsplit_once(") ") else { return };
    let fields: Vec<&str> = fields.split_whitespace().collect();
    let number = |index: usize| fields.get(index).and_then(|text| text.parse::<u64>().ok());
    let ticks_per_second = clock_ticks_per_second().max(1) as f64;
    if let (Some(user_ticks), Some(system_ticks)) =
        (number(field::USER_TICKS), number(field::SYSTEM_TICKS))
    {
        let seconds = (user_ticks + system_ticks) as f64 / ticks_per_second;
        page.counter("process_cpu_seconds_total", "CPU time used, in seconds.", seconds);
    }
    if let (Some(start_ticks), Some(boot_time)) = (number(field::START_TICKS), boot_time) {
        let seconds = boot_time as f64 + start_ticks as f64 / ticks_per_second;
        page.gauge(
            "process_start_time_seconds",
            "Process start time, in seconds since the Unix epoch.",
            seconds,
        );
    }
    if let Some(bytes) = number(field::VIRTUAL_BYTES) {
        page.gauge("process_virtual_memory_bytes", "Virtual memory, in bytes.", bytes);
    }
    if let Some(pages) = number(field::RESIDENT_PAGES) {
        let bytes = pages * page_size() as u64;
        page.gauge("process_resident_memory_bytes", "Resident memory, in bytes.", bytes);
    }
}

fn boot_time_seconds() -> Option<u64> {
    let stat = fs::read_to_string("/proc/stat").ok()?;
    stat.lines().find_map(|line| line.strip_prefix("btime ")?.trim().parse().ok())
}

pub fn open_descriptors() -> Option<u64> {
    // Since Linux 6.2 the size of `/proc/self/fd` is the number of open files. List it only on
    // older kernels: that is slow.
    match fs::metadata("/proc/self/fd").ok()?.len() {
        0 => Some(fs::read_dir("/proc/self/fd").ok()?.count() as u64),
        open => Some(open),
    }
}

fn render_traffic(page: &mut MetricsPage, netstat: &str) {
    // Of the two `IpExt:` lines, the first has the counters' names, and the second their values.
    let mut lines = netstat.lines().filter_map(|line| line.strip_prefix("IpExt:"));
    let (Some(names), Some(values)) = (lines.next(), lines.next()) else { return };
    let value = |wanted: &str| {
        let mut pairs = names.split_whitespace().zip(values.split_whitespace());
        pairs.find(|(name, _)| *name == wanted)?.1.parse::<u64>().ok()
    };
    if let Some(bytes) = value("InOctets") {
        let name = "process_network_receive_bytes_total";
        page.counter(name, "Bytes received in the process' network namespace.", bytes);
    }
    if let Some(bytes) = value("OutOctets") {
        let name = "process_network_transmit_bytes_total";
        page.counter(name, "Bytes sent in the process' network namespace.", bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_with_blanks_and_brackets_does_not_shift_the_fields() {
        let mut page = MetricsPage::default();
        let stat = "7 (a) b (c) S 1 7 7 0 -1 4194560 100 0 0 0 250 50 0 0 20 0 4 0 300 8192 2 1844";
        render_stat(&mut page, stat, Some(1000));
        let ticks = clock_ticks_per_second() as f64;
        for line in [
            format!("process_cpu_seconds_total {}", 300.0 / ticks),
            format!("process_start_time_seconds {}", 1000.0 + 300.0 / ticks),
            "process_virtual_memory_bytes 8192".to_owned(),
            format!("process_resident_memory_bytes {}", 2 * page_size()),
        ] {
            assert!(page.text.lines().any(|found| found == line), "{line}\n{}", page.text);
        }
    }

    #[test]
    fn traffic_is_found_by_name() {
        let mut page = MetricsPage::default();
        let netstat = "TcpExt: A B\nTcpExt: 1 2\nIpExt: X InOctets OutOctets\nIpExt: 5 6 7\n";
        render_traffic(&mut page, netstat);
        assert!(page.text.contains("process_network_receive_bytes_total 6\n"), "{}", page.text);
        assert!(page.text.contains("process_network_transmit_bytes_total 7\n"), "{}", page.text);
    }
}
