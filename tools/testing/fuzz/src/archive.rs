//! Target `archive`: the names of an archive's files, and an edit of their bytes.
//!
//! An input has a name on each line. The nth name gets the bytes of the nth file that the uploader
//! wrote. A line that is no name edits the file before it: its first two bytes are an offset, and
//! the others replace the bytes there.

use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::block_on;
use urd_base::ids::{ClusterId, Revision};
use urd_formats::archive::catalogue::{ArchiveFile, Moment, RestoreTarget as Wanted};
use urd_formats::archive::restore::{plan, restore};
use urd_formats::archive::uploader::{
    BaseAges, UploaderInput, UploaderRole, UploaderSettings, UploaderSizes,
};
use urd_formats::archive::{ArchiveSource, UtcTime};
use urd_wal::disk::memory::MemoryDisk;

use super::outcome::FuzzOutcome;
use super::samples;
use super::target::FuzzTarget;
use urd_simulator::bucket::{BucketFile, MemoryBucket, UploadAgent};

pub(super) struct ArchiveTarget {
    files: Vec<BucketFile>,
}

impl ArchiveTarget {
    pub(super) fn new() -> Self {
        let bucket = MemoryBucket::new(0, true);
        let settings = UploaderSettings {
            interval: Duration::ZERO,
            retention: Duration::ZERO,
            cluster: ClusterId(1),
            stale_leadership_max: Duration::ZERO,
            progress: None,
            base_ages: BaseAges::default(),
            seed: 1,
            sizes: UploaderSizes { logs_max: 3, ..UploaderSizes::default() },
        };
        let mut agent = UploadAgent::start(&bucket, settings, 0, None);
        let mut store = samples::first_store();
        for (command, second) in samples::commands().into_iter().zip(1..7) {
            let commands = [command];
            samples::apply(&mut store, &commands);
            let time = UtcTime(1000 * second);
            let moment = Moment { index: store.applied(), revision: store.revision(), time };
            agent.applied(
                moment,
                store.term(),
                &second.to_le_bytes(),
                samples::batch(&commands),
                false,
            );
            let now = Duration::from_secs(second);
            let seen = UploaderInput {
                view: store.view(),
                role: UploaderRole::Leader,
                time,
                now,
                is_ending: false,
            };
            while agent.step(&seen) {}
        }
        Self { files: bucket.files() }
    }

    fn files_of(&self, input: &[u8]) -> Vec<BucketFile> {
        let mut files: Vec<BucketFile> = Vec::new();
        let mut written = self.files.iter().cycle();
        for line in input.split(|byte| *byte == b'\n') {
            if let Some(piece) = str::from_utf8(line).ok().and_then(ArchiveFile::parse) {
                files.extend(written.next().map(|(_, bytes)| (piece, bytes.clone())));
            } else if let Some((_, bytes)) = files.last_mut()
                && let Some((offset, edit)) = line.split_first_chunk()
            {
                let mut edited = bytes.to_vec();
                let offset = usize::from(u16::from_le_bytes(*offset)) % edited.len();
                edited.iter_mut().skip(offset).zip(edit).for_each(|(byte, new)| *byte = *new);
                *bytes = Bytes::from(edited);
            }
        }
        files
    }
}

impl FuzzTarget for ArchiveTarget {
    fn name(&self) -> &'static str {
        "archive"
    }

    fn about(&self) -> &'static str {
        "names of an archive's files, one on a line; other lines edit the file before them"
    }

    fn seeds(&self) -> Vec<Vec<u8>> {
        let names: Vec<String> = self.files.iter().map(|(piece, _)| piece.name()).collect();
        let numbered = "0001-000000000002-000000000002-000000000001-19700101T000001.000Z.base";
        vec![names.join("\n").into(), format!("{}\n{numbered}", names.join("\n")).into()]
    }

    fn bytes_max(&self) -> usize {
        4 << 10
    }

    fn run(&self, input: &[u8]) -> FuzzOutcome {
        let source = ArchiveSource::in_memory(self.files_of(input));
        let mut outcome = FuzzOutcome::default();
        outcome.count("spans", source.catalogue().spans().len());
        outcome.result("revision", &plan(&source, Wanted::Revision(Revision(2))));
        outcome.result("time", &plan(&source, Wanted::Time(UtcTime(2500))));
        let restored = block_on(restore(&source, Wanted::Newest, MemoryDisk::new(512)));
        outcome.add_word(if restored.is_ok() { "restored" } else { "refused" });
        if let Ok(restored) = restored {
            assert_eq!(restored.store.check(), []);
        }
        outcome
    }
}
