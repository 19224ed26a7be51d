//! The operations, in groups that share a server. A name has the usual size, in bold where
//! the scale multiplies it.

use std::io;

use urd_proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, HashKvRequest, HashKvResponse,
};

use super::session::Session;
use super::{past, v2};

pub(super) struct Group {
    pub(super) rows: &'static [&'static str],
    /// Returns a figure for each row.
    pub(super) measure: fn(&mut Session<'_>) -> io::Result<Vec<f64>>,
}

impl Group {
    pub(super) fn has(&self, part: &str) -> bool {
        self.rows.iter().any(|name| name.contains(part))
    }
}

pub(super) static GROUPS: [Group; 11] = [
    Group {
        rows: &["1,000 watchers resume **100,000** changes back, us per watcher"],
        measure: |it| resume(it, it.fixed(1000), it.scaled(100_000)),
    },
    Group {
        rows: &["**1,000** watchers resume 100,000 changes back, us per watcher"],
        measure: |it| resume(it, it.scaled(1000), it.fixed(100_000)),
    },
    Group {
        rows: &[
            "one client watches **10,000** keys, us per event",
            "one client watches **10,000** ranges, us per event",
        ],
        measure: |it| many_watchers(it),
    },
    Group {
        rows: &[
            "work queue after **10,000** items, us per item",
            "lock after **10,000** holders, us per holder",
            "work queue after **10,000** items and a compaction, us per item",
            "lock after **10,000** holders and a compaction, us per holder",
        ],
        measure: |it| queue_and_lock(it),
    },
    Group {
        rows: &["service discovery: **2,000** instances register and expire, us per instance"],
        measure: |it| {
            Ok(vec![
                it.cpu_per_request("--conns=10 --clients=100 discovery --ttl=2", it.scaled(2000))?,
            ])
        },
    },
    Group {
        rows: &[
            "**50** documents of 400 KB, us per put",
            "**50** documents of 400 KB, us per get",
            "**50** documents of 400 KB, us per list of 10",
        ],
        measure: |it| documents(it, 400_000, it.scaled(50), 10, [200, 1000, 100]),
    },
    Group {
        rows: &[
            "**5,000** documents of 4 KB, us per put",
            "**5,000** documents of 4 KB, us per get",
            "**5,000** documents of 4 KB, us per list of 500",
        ],
        measure: |it| documents(it, 4000, it.scaled(5000), 500, [5000, 20_000, 200]),
    },
    Group {
        rows: &[
            "small compaction beside **5,000** documents of 4 KB, ms",
            "`HashKV` of **5,000** documents, ms",
            "restart with **5,000** documents, ms",
            "restart with **5,000** documents, MB written",
            "`snapshot save` of **5,000** documents, ms",
            "`snapshot status` of **5,000** documents, ms",
            "`snapshot restore` of **5,000** documents and the first start, ms",
        ],
        measure: upkeep,
    },
    Group {
        rows: &[
            "deletion of a prefix with **30,000** keys, ms",
            "compaction of **30,000** deleted keys, ms",
        ],
        measure: |it| deletion(it),
    },
    Group {
        rows: &[
            "untidy past: 1,000 keys with **300** versions each, us per list",
            "untidy past: the same in descending order, us per list",
            "untidy past: the same sorted by revision, us per list",
            "untidy past: the same sorted by value, us per list",
        ],
        measure: |it| past::versions(it, it.fixed(1000), it.scaled(300)),
    },
    Group {
        rows: &[
            "untidy past: 100 keys among **20,000** compacted deletions, us per list",
            "untidy past: the same keys by their lease, us per list",
        ],
        measure: |it| past::deletions(it, it.scaled(20_000)),
    },
];

pub(super) static V2_GROUPS: [Group; 3] = [
    Group {
        rows: &[
            "1,000 directories with **10** keys each, us per list",
            "deletion of that tree, ms",
        ],
        measure: |it| v2::tree(it, it.fixed(1000), it.scaled(10)),
    },
    Group {
        rows: &["**5,000** keys expire at once, us per key"],
        measure: |it| v2::expiry(it, it.scaled(5000)),
    },
    Group {
        rows: &[
            "**500** documents of 20 KB, us per set",
            "**500** documents of 20 KB, KB written per set",
        ],
        measure: |it| v2::documents(it, it.scaled(500), 20_000),
    },
];

fn resume(session: &Session<'_>, watchers: u64, history: u64) -> io::Result<Vec<f64>> {
    session.fill(history)?;
    let line = format!("watch-resume --history=0 --start-revision=1 --watchers={watchers}");
    Ok(vec![session.cpu_per_request(&line, 1)? / watchers as f64])
}

/// Includes the puts, and a fifth of a watcher's creation.
fn many_watchers(session: &Session<'_>) -> io::Result<Vec<f64>> {
    const UPDATES_PER_KEY: u64 = 5;
    const KEYS_PER_REQUEST: u64 = 100;
    let watchers = session.scaled(10_000);
    let per_event = |flag| {
        let line = format!(
            "--clients=10 watch-many --watchers={watchers} --txn-ops={KEYS_PER_REQUEST} {flag}"
        );
        Ok(session.cpu_per_request(&line, UPDATES_PER_KEY * watchers / KEYS_PER_REQUEST)?
            / KEYS_PER_REQUEST as f64)
    };
    ["", "--ranges"].into_iter().map(per_event).collect()
}

/// The store also has other keys, because a compaction treats deleted keys differently if they are
/// most of the store.
fn queue_and_lock(session: &Session<'_>) -> io::Result<Vec<f64>> {
    let past = session.scaled(10_000);
    session.load(&format!("queue --past-items={past} --total=1"))?;
    session.load(&format!("lock --past-holders={past} --total=1"))?;
    session.fill(session.scaled(50_000))?;
    let measure = |line| session.cpu_per_request(line, session.fixed(300));
    let both = || ["queue --past-items=0", "lock --past-holders=0"].map(measure);
    let before = both();
    session.compact()?;
    before.into_iter().chain(both()).collect()
}

fn documents_line(bytes: u64, count: u64) -> String {
    format!("--clients=10 documents --documents={count} --min-size={bytes} --max-size={bytes}")
}

/// `requests` has the numbers of puts, gets and lists.
fn documents(
    session: &Session<'_>,
    bytes: u64,
    count: u64,
    page: u64,
    requests: [u64; 3],
) -> io::Result<Vec<f64>> {
    let line = documents_line(bytes, count);
    session.wait_for_cluster_version();
    session.load(&format!("{line} --total=10"))?;
    let measure = |(kind, requests)| {
        let only = format!("--put-weight=0 --get-weight=0 --list-weight=0 --{kind}-weight=1");
        session.cpu_per_request(&format!("{line} --page={page} {only}"), session.fixed(requests))
    };
    ["put", "get", "list"].into_iter().zip(requests).map(measure).collect()
}

fn upkeep(session: &mut Session<'_>) -> io::Result<Vec<f64>> {
    const REPEATS: u32 = 3;
    session.wait_for_cluster_version();
    session.load(&format!("{} --total=10", documents_line(4000, session.scaled(5000))))?;
    session.compact()?;
    let repeated = |step: &dyn Fn() -> io::Result<()>| -> io::Result<f64> {
        let total = (0..REPEATS).map(|_| session.server_cpu(step)).sum::<io::Result<f64>>()?;
        Ok(total / f64::from(REPEATS))
    };
    let compaction = repeated(&|| session.compact())?;
    let hash = repeated(&|| {
        session
            .call::<HashKvResponse>("/etcdserverpb.Maintenance/HashKV", &HashKvRequest::default())
            .map(drop)
    })?;
    let written_before = session.written_bytes()?;
    let restart = session.total_cpu(Session::restart)?;
    let written_kb = session.written_bytes()?.saturating_sub(written_before) as f64 / 1e3;
    let save = session.total_cpu(|it| it.save_snapshot())?;
    let status = session.total_cpu(|it| it.read_snapshot())?;
    session.stop()?;
    let restore = session.total_cpu(Session::restore_snapshot)?;
    Ok([compaction, hash, restart, written_kb, save, status, restore].map(|it| it / 1e3).into())
}

fn deletion(session: &Session<'_>) -> io::Result<Vec<f64>> {
    session.fill(session.scaled(30_000))?;
    let all = DeleteRangeRequest { key: vec![0].into(), range_end: vec![0].into(), prev_kv: false };
    let deletion = session
        .server_cpu(|| session.call::<DeleteRangeResponse>("/etcdserverpb.KV/DeleteRange", &all))?;
    Ok(vec![deletion / 1e3, session.server_cpu(|| session.compact())? / 1e3])
}
