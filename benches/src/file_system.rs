//! The file system under measurement.

use std::path::Path;
use std::process::Command;
use std::{fs, io};

use urd_tools::lab;

/// Nobody runs this, and its writes are faster than users will see.
pub const WITHOUT_JOURNAL: &str = "ext4 without a journal";

/// The name of the file system that has `directory`.
pub fn of(directory: &Path) -> io::Result<String> {
    let mut findmnt = Command::new("findmnt");
    findmnt.args(["--noheadings", "--output=FSTYPE,MAJ:MIN", "--target"]).arg(directory);
    let output = lab::run(&mut findmnt).map_err(io::Error::other)?;
    // Of several mounts at one place, the last is on top.
    let text = String::from_utf8_lossy(&output.stdout);
    let mut words = text.lines().last().unwrap_or_default().split_whitespace();
    let (name, number) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
    if name != "ext4" {
        return Ok(name.into());
    }
    let device = fs::canonicalize(format!("/sys/dev/block/{number}"))?;
    let settings = Path::new("/sys/fs/ext4").join(device.file_name().unwrap_or_default());
    let has_journal = fs::read_to_string(settings.join("journal_task"))?.trim() != "<none>";
    Ok(if has_journal { "ext4" } else { WITHOUT_JOURNAL }.into())
}
