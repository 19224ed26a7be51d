//! `log-end` of format 1, which release 0.2.0 wrote. It lacks the file's own id, so it cannot mark
//! a copy of a running member, and means the same as format 2 after an orderly stop.

use std::fs;
use std::path::Path;

use urd_wal::{LogPosition, SegmentId};

use crate::error::UpgradeError;
use crate::files::replace;
use crate::paths::LOG_END;

fn with_checksum(line: &str) -> String {
    format!("{line} {:08x}\n", crc32fast::hash(line.as_bytes()))
}

/// How far the log is known to be durable. `None` unless `log-end` has format 1, and is intact.
pub fn read_old_log_end(state_dir: &Path) -> Option<LogPosition> {
    let text = fs::read_to_string(state_dir.join(LOG_END)).ok()?;
    let mut fields = text.strip_prefix("urd-log-end 1 ")?.split(' ');
    let segment = SegmentId(u64::from_str_radix(fields.next()?, 16).ok()?);
    let offset = u32::from_str_radix(fields.next()?, 16).ok()?;
    let is_intact = text == with_checksum(&format!("urd-log-end 1 {segment} {offset:08x}"));
    is_intact.then_some(LogPosition { segment, offset })
}

pub(crate) fn convert(state_dir: &Path) -> Result<(), UpgradeError> {
    let Some(LogPosition { segment, offset }) = read_old_log_end(state_dir) else { return Ok(()) };
    let line = format!("urd-log-end 2 {segment} {offset:08x} 0000000000000000");
    replace(state_dir, LOG_END, with_checksum(&line).as_bytes())
}
