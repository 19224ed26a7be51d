//! Damages one member after another. Each must repair itself without an operator's help.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use fastrand::Rng;
use urd_runtime::Timer;
use urd_tools::member::name;

use crate::cluster::{Cluster, POLL_INTERVAL, SETTLE_TIMEOUT};
use crate::record::Record;

/// Frequent scrubs find damage within seconds, even if no read touches it.
pub(crate) const FLAGS: [&str; 2] = ["--scrub-interval=500ms", "--auto-rejoin"];
/// The longest time between the damage and a kill.
const PAUSE_BEFORE_KILL: Duration = Duration::from_millis(300);
/// Most draws hit nothing in a young member, whose store has no files and whose segments are empty.
/// Every tenth wipes the directory, which always works.
const DRAWS_MAX: usize = 1000;

pub(crate) async fn run(
    cluster: &mut Cluster,
    record: &Record,
    rounds: u32,
    mut rng: Rng,
) -> Result<(), String> {
    let mut slowest = Duration::ZERO;
    for round in 1..=rounds {
        let nth = rng.usize(..cluster.members.len());
        let data = cluster.members[nth].data.clone();
        let is_killed = rng.bool();
        let harmed = (0..DRAWS_MAX).find_map(|_| harm(&data, &mut rng).ok());
        let harmed = harmed.ok_or("no file to damage")?;
        let killed = if is_killed { ", and kill it" } else { "" };
        record.fault(&format!("round {round}, {}: {harmed}{killed}", name(nth)));
        let begun = Instant::now();
        if is_killed {
            Timer::new(PAUSE_BEFORE_KILL.mul_f64(rng.f64())).await;
            cluster.members[nth].kill();
            cluster.launch(nth)?;
        }
        // The second scrub has begun after the damage.
        for _ in 0..2 {
            await_scrub(cluster, nth, &data, begun).await?;
        }
        cluster.wait_until_healthy(SETTLE_TIMEOUT).await?;
        slowest = slowest.max(begun.elapsed());
    }
    println!("every member was whole and scrubbed {:.1} s after its damage", slowest.as_secs_f64());
    Ok(())
}

/// Waits for the next scrub that finds no damage.
async fn await_scrub(
    cluster: &mut Cluster,
    nth: usize,
    data: &Path,
    begun: Instant,
) -> Result<(), String> {
    let since = SystemTime::now();
    let is_done =
        |file: fs::Metadata| file.len() == 0 && file.modified().is_ok_and(|it| it > since);
    while !fs::metadata(urd_config::state_dir(data).join("scrubbed")).is_ok_and(is_done) {
        cluster.check_running()?;
        if begun.elapsed() > SETTLE_TIMEOUT {
            return Err(format!("{} is not whole in time:\n{}", name(nth), cluster.log_end(nth)));
        }
        Timer::new(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Returns what it has done.
fn harm(data: &Path, rng: &mut Rng) -> io::Result<String> {
    let state = urd_config::state_dir(data);
    let kind = rng.u32(..10);
    if kind == 0 {
        // The member may create files meanwhile.
        let away = data.with_extension("wiped");
        fs::rename(data, &away)?;
        fs::remove_dir_all(away).ok();
        return Ok("wipe the directory".to_owned());
    }
    let directory = match rng.usize(..6) {
        0..3 => urd_config::engine_dir(&state),
        3..5 => urd_config::log_dir(data, None),
        _ => state,
    };
    let files = fs::read_dir(directory)?.flatten().map(|entry| entry.path());
    let is_data =
        |path: &PathBuf| path.is_file() && !path.ends_with("LOCK") && !path.ends_with("scrubbed");
    let path =
        rng.choice(files.filter(is_data).collect::<Vec<_>>()).ok_or(io::ErrorKind::NotFound)?;
    let file = File::options().write(true).open(&path)?;
    let bytes = fs::read(&path)?;
    // Most of a segment of the log is empty.
    let used = bytes.iter().rposition(|byte| *byte != 0).ok_or(io::ErrorKind::NotFound)?;
    let at = (rng.usize(..=used)..).find(|at| bytes[*at] != 0).unwrap_or(used);
    let shown = path.strip_prefix(data).unwrap_or(&path).display();
    match kind {
        1 | 2 => fs::remove_file(&path).map(|()| format!("remove {shown}")),
        3 | 4 => file.set_len(at as u64).map(|()| format!("cut {shown} at {at}")),
        _ => {
            file.write_all_at(&[bytes[at] ^ 1 << rng.u32(..8)], at as u64)?;
            file.sync_all().map(|()| format!("flip a bit of {shown} at {at}"))
        }
    }
}
