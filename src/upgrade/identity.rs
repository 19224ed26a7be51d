//! `identity.json` of format 1, which has only the ids of the voters. Builds that wrote it ran a
//! single member.

use std::fs;
use std::path::Path;

use serde::Deserialize;
use serde_json::json;

use crate::error::UpgradeError;
use crate::files::replace;
use crate::paths::IDENTITY;

/// The member's own flags, which supply what format 1 lacks.
#[derive(Clone, Copy, Debug, Default)]
pub struct OwnFlags<'a> {
    pub name: &'a str,
    pub peer_urls: &'a [String],
}

/// The fields that all formats have.
#[derive(Deserialize)]
struct Identity {
    format: u32,
    cluster_id: u64,
    member_id: u64,
    voters: Option<Vec<u64>>,
}

/// Whether `bytes` are an identity that release 0.1.0 accepts, rather than another program's file.
pub(crate) fn is_of_flat_member(bytes: &[u8]) -> bool {
    serde_json::from_slice::<Identity>(bytes).is_ok_and(|it| it.format <= 3)
}

/// The contents of `identity.json` in format 2. `None` unless `bytes` have format 1.
pub fn convert_identity(bytes: &[u8], own: OwnFlags<'_>) -> Option<Vec<u8>> {
    let Identity { cluster_id, member_id, voters, .. } =
        serde_json::from_slice::<Identity>(bytes).ok().filter(|it| it.format == 1)?;
    let member = |id: u64| {
        let flags = if id == member_id { own } else { OwnFlags::default() };
        json!({ "id": id, "name": flags.name, "peer_urls": flags.peer_urls })
    };
    let members: Vec<_> = voters?.into_iter().map(member).collect();
    let identity = json!({
        "format": 2, "cluster_id": cluster_id, "member_id": member_id, "first_members": members
    });
    Some(format!("{identity:#}").into_bytes())
}

/// Leaves an unreadable file to the start, which reports or restores it.
pub(crate) fn convert(state_dir: &Path, own: OwnFlags<'_>) -> Result<(), UpgradeError> {
    let bytes = fs::read(state_dir.join(IDENTITY)).unwrap_or_default();
    convert_identity(&bytes, own).map_or(Ok(()), |it| replace(state_dir, IDENTITY, &it))
}
