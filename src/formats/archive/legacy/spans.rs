//! The moments that can be restored from legacy files.

use urd_base::ids::Revision;

use crate::archive::file_name::ArchiveFileKind;
use crate::archive::series::{RestorableSpan, Series};

impl Series {
    /// `None` for any other series. Without hashes, the files of one timeline are linked by their
    /// indexes alone.
    pub(in crate::archive) fn legacy_spans(&self) -> Option<Vec<RestorableSpan>> {
        if !self.newest().is_legacy() {
            return None;
        }
        let mut spans: Vec<RestorableSpan> = Vec::new();
        for (position, base) in self.files.iter().enumerate() {
            if base.kind != ArchiveFileKind::Base {
                continue;
            }
            // A base within the previous span joins it. Any other begins a new span.
            if let Some(span) = spans.last_mut()
                && span.newest().legacy_timeline == base.legacy_timeline
                && span.end().index >= base.end.index
            {
                span.bases.push(*base);
                continue;
            }
            let mut logs = Vec::new();
            let mut end_index = base.end.index;
            for log in self.files.iter().skip(position) {
                let is_log_of_timeline =
                    log.kind == ArchiveFileKind::Log && log.legacy_timeline == base.legacy_timeline;
                if is_log_of_timeline
                    && log.first_index <= end_index.next()
                    && log.end.index > end_index
                {
                    end_index = log.end.index;
                    logs.push(*log);
                }
            }
            spans.push(RestorableSpan { bases: vec![*base], logs });
        }
        Some(spans)
    }

    /// Whether a later timeline of this series than that of `span` has `revision`, even if
    /// some of its files are missing. The two have different data at that revision.
    pub(in crate::archive) fn is_superseded_at(
        &self,
        span: &RestorableSpan,
        revision: Revision,
    ) -> bool {
        let mut timelines =
            self.files.chunk_by(|one, other| one.legacy_timeline == other.legacy_timeline);
        let newest = timelines.rfind(|files| {
            files.iter().any(|file| file.end.revision <= revision)
                && files.iter().any(|file| file.end.revision >= revision)
        });
        newest.is_some_and(|files| files[0].legacy_timeline != span.newest().legacy_timeline)
    }
}
