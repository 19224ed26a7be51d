//! The arguments and the output that `urdctl du` and `urdutl du` share.

use std::ffi::OsString;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Value, json};
use urd_base::limits::USAGE_ROWS_MAX;
use urd_base::size::show_size;
use urd_proto::urdpb::{QuotaUsage, UsageRequest, UsageResponse, UsageRow};

use crate::columns::{aligned, escaped};

#[derive(Debug, clap::Args)]
pub struct UsageArgs {
    /// Count only the keys that begin with this prefix [default: all keys]
    prefix: Option<OsString>,
    /// Number of slash-separated levels to list below the prefix
    #[arg(long, default_value_t = 2, value_name = "LEVELS")]
    depth: u32,
    /// Maximum number of rows in each list, up to 1000
    #[arg(long, default_value_t = 10, value_name = "ROWS",
        value_parser = clap::value_parser!(u32).range(1..=i64::from(USAGE_ROWS_MAX)))]
    limit: u32,
}

impl UsageArgs {
    pub fn request(&self) -> UsageRequest {
        let prefix = self.prefix.clone().unwrap_or_default().into_encoded_bytes().into();
        UsageRequest { prefix, depth: self.depth, limit: self.limit }
    }
}

pub fn text(usage: &UsageResponse) -> String {
    let total =
        usage.total.iter().map(|row| (row, format!("total at revision {}", usage.revision)));
    let prefixes = usage.prefixes.iter().map(|row| (row, escaped(&row.name)));
    let rest = unlisted(usage);
    let rest = rest.iter().map(|row| (row, "(all other keys)".to_owned()));
    let rows = total.chain(prefixes).chain(rest).map(|(row, name)| {
        [row.keys.to_string(), show_size(row.live_bytes), show_size(row.history_bytes), name]
    });
    let mut text = aligned(["KEYS", "LIVE", "HISTORY", "PREFIX"], rows);
    if usage.omitted_prefixes > 0 {
        text += &format!("({} more; raise --limit, or name a prefix)\n", usage.omitted_prefixes);
    }
    let lists = [
        ("LARGEST KEYS", &usage.largest_keys),
        ("MOST REWRITTEN KEYS", &usage.most_rewritten_keys),
    ];
    for (title, keys) in lists.into_iter().filter(|(_, keys)| !keys.is_empty()) {
        let rows = keys.iter().map(|row| {
            let versions = (row.keys + row.history_versions).to_string();
            [versions, show_size(row.live_bytes), show_size(row.history_bytes), escaped(&row.name)]
        });
        text += "\n";
        text += &aligned(["VERSIONS", "LIVE", "HISTORY", title], rows);
    }
    if let Some((total, quota)) = usage.total.as_ref().zip(usage.quota.as_ref()) {
        text += "\n";
        text += &quota_text(total.live_bytes + total.history_bytes, quota);
    }
    text
}

/// The keys that are in no listed prefix. `None` if those are none or all.
fn unlisted(usage: &UsageResponse) -> Option<UsageRow> {
    let includes = |outer: &UsageRow, inner: &UsageRow| {
        // A word that ends in a letter, such as `node`, has only the keys that continue with a digit.
        let ends_in_letter =
            outer.name.last().is_some_and(|it| it.is_ascii_alphabetic() || !it.is_ascii());
        let next = inner.name.strip_prefix(&outer.name[..]).and_then(<[u8]>::first);
        next.is_some_and(|it| !ends_in_letter || it.is_ascii_digit())
    };
    let listed = &usage.prefixes;
    let mut rest = usage.total.clone().filter(|_| !listed.is_empty())?;
    for row in listed.iter().filter(|row| !listed.iter().any(|outer| includes(outer, row))) {
        rest.keys = rest.keys.saturating_sub(row.keys);
        rest.live_bytes = rest.live_bytes.saturating_sub(row.live_bytes);
        rest.history_bytes = rest.history_bytes.saturating_sub(row.history_bytes);
    }
    Some(rest).filter(|it| it.live_bytes + it.history_bytes > 0)
}

fn quota_text(key_bytes: u64, quota: &QuotaUsage) -> String {
    let QuotaUsage { v2_key_bytes, v2_history_bytes, other_bytes, .. } = *quota;
    let mut rows = vec![
        (key_bytes + v2_key_bytes + v2_history_bytes + other_bytes, "total".to_owned()),
        (key_bytes, "v3 keys and their history".to_owned()),
        (v2_key_bytes, "v2 keys".to_owned()),
    ];
    rows.extend(
        quota.v2_directories.iter().map(|it| (it.live_bytes, format!("  {}", escaped(&it.name)))),
    );
    rows.push((v2_history_bytes, "v2 history (--v2-history)".to_owned()));
    rows.push((other_bytes, "leases, users and members".to_owned()));
    let rows = rows.into_iter().filter(|(bytes, _)| *bytes > 0);
    aligned(["SIZE", "COUNTED BY THE QUOTA"], rows.map(|(bytes, what)| [show_size(bytes), what]))
}

/// Each name is there as text, and in base64 because a key may have any bytes.
pub fn json(usage: &UsageResponse) -> Value {
    let row = |row: &UsageRow| {
        json!({
            "name": String::from_utf8_lossy(&row.name),
            "name_base64": BASE64.encode(&row.name),
            "keys": row.keys,
            "live_bytes": row.live_bytes,
            "history_versions": row.history_versions,
            "history_bytes": row.history_bytes,
        })
    };
    let rows = |rows: &[UsageRow]| rows.iter().map(row).collect::<Value>();
    json!({
        "revision": usage.revision,
        "total": usage.total.as_ref().map(row),
        "prefixes": rows(&usage.prefixes),
        "omitted_prefixes": usage.omitted_prefixes,
        "largest_keys": rows(&usage.largest_keys),
        "most_rewritten_keys": rows(&usage.most_rewritten_keys),
        "quota": usage.quota.as_ref().map(|quota| json!({
            "v2_key_bytes": quota.v2_key_bytes,
            "v2_directories": rows(&quota.v2_directories),
            "v2_history_bytes": quota.v2_history_bytes,
            "other_bytes": quota.other_bytes,
        })),
    })
}
