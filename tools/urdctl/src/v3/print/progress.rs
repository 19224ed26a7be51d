//! The output of `progress`.

use std::time::Duration;

use serde_json::Value;
use urd_proto::urdpb::{MemberProgress, Operation};
use urd_tools::columns::printable;

use super::table::Table;
use crate::go::{GoDuration, show_size};

fn operations(members: &[MemberProgress]) -> impl Iterator<Item = (&MemberProgress, &Operation)> {
    members.iter().flat_map(|member| member.operations.iter().map(move |it| (member, it)))
}

pub(super) fn table(members: &[MemberProgress]) -> Table {
    // A new member has no name until it has caught up.
    let name = |id| {
        let named = members.iter().find(|member| member.id == id && !member.name.is_empty());
        named.map_or_else(|| format!("{id:x}"), |member| printable(&member.name))
    };
    let cell = |is_known, text| if is_known { text } else { "-".to_owned() };
    let rows = operations(members).map(|(member, it)| {
        let remaining_time = GoDuration(Duration::from_secs(it.remaining_seconds));
        vec![
            name(member.id),
            it.kind.clone(),
            cell(it.peer != 0, name(it.peer)),
            it.phase.clone(),
            show_size(it.done_bytes),
            cell(it.total_bytes > 0, show_size(it.total_bytes.saturating_sub(it.done_bytes))),
            cell(it.bytes_per_second > 0, show_size(it.bytes_per_second) + "/s"),
            cell(it.remaining_seconds > 0, remaining_time.to_string()),
        ]
    });
    let headings =
        vec!["member", "operation", "peer", "phase", "done", "left", "rate", "time left"];
    Table { headings, rows: rows.collect() }
}

pub(super) fn json(members: &[MemberProgress]) -> String {
    let known = |number: u64| (number != 0).then_some(number);
    let objects = operations(members).map(|(member, it)| {
        serde_json::json!({
            "member": format!("{:x}", member.id),
            "name": member.name,
            "operation": it.kind,
            "peer": known(it.peer).map(|peer| format!("{peer:x}")),
            "phase": it.phase,
            "done_bytes": it.done_bytes,
            "total_bytes": known(it.total_bytes),
            "bytes_per_second": it.bytes_per_second,
            "remaining_seconds": known(it.remaining_seconds),
        })
    });
    format!("{}\n", objects.collect::<Value>())
}
