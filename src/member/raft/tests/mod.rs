//! Tests of the driver with disks in memory: a sole member, and groups driven by scripts and seeds.

mod chaos;
mod elections;
mod group;
mod invalid_messages;
mod scripts;
mod sole_member;
mod window;
