//! `-w table`, and the same columns as comma-separated lines for `-w simple`.

use urd_proto::etcdserverpb as pb;
use urd_tools::columns::printable;

use super::endpoints::{EndpointHash, EndpointStatus, Health};
use crate::go;

#[derive(Debug)]
pub(crate) struct Table {
    pub(super) headings: Vec<&'static str>,
    pub(super) rows: Vec<Vec<String>>,
}

impl Table {
    /// The rows as lines of comma-separated cells, without headings.
    pub(crate) fn comma_separated(&self) -> String {
        self.rows.iter().map(|row| row.join(", ") + "\n").collect()
    }

    /// Formats the table with ASCII borders, centred headings in capitals, and cells aligned to the
    /// right.
    pub(crate) fn with_borders(&self) -> String {
        let mut widths: Vec<usize> =
            self.headings.iter().map(|heading| heading.chars().count()).collect();
        for row in &self.rows {
            for (width, cell) in widths.iter_mut().zip(row) {
                *width = cell.chars().count().max(*width);
            }
        }
        let border: String =
            widths.iter().map(|width| format!("+{}", "-".repeat(width + 2))).collect::<String>()
                + "+\n";
        let headings = self.headings.iter().zip(&widths).map(|(heading, width)| {
            let heading = heading.to_uppercase().replace('_', " ");
            format!("| {heading:^width$} ")
        });
        let headings = headings.collect::<String>() + "|\n";
        let mut rows = String::new();
        for row in &self.rows {
            rows.extend(row.iter().zip(&widths).map(|(cell, width)| format!("| {cell:>width$} ")));
            rows += "|\n";
        }
        format!("{border}{headings}{border}{rows}{}", if rows.is_empty() { "" } else { &border })
    }
}

fn is_learner_cell(member: &pb::Member) -> String {
    if member.urd_auto_promote {
        "true (auto-promote)".to_owned()
    } else {
        member.is_learner.to_string()
    }
}

pub(super) fn members(response: &pb::MemberListResponse) -> Table {
    let row = |member: &pb::Member| {
        let status = if member.name.is_empty() { "unstarted" } else { "started" };
        vec![
            format!("{:x}", member.id),
            status.to_owned(),
            printable(&member.name),
            printable(&member.peer_urls.join(",")),
            printable(&member.client_urls.join(",")),
            is_learner_cell(member),
        ]
    };
    Table {
        headings: vec!["ID", "Status", "Name", "Peer Addrs", "Client Addrs", "Is Learner"],
        rows: response.members.iter().map(row).collect(),
    }
}

pub(super) fn health(endpoints: &[Health]) -> Table {
    let row = |Health { endpoint, took, error }: &Health| {
        let is_healthy = error.is_none().to_string();
        vec![endpoint.clone(), is_healthy, took.clone(), error.clone().unwrap_or_default()]
    };
    Table {
        headings: vec!["endpoint", "health", "took", "error"],
        rows: endpoints.iter().map(row).collect(),
    }
}

/// All endpoints must have the same `extra` columns.
pub(super) fn statuses(endpoints: &[EndpointStatus]) -> Table {
    let row = |EndpointStatus { endpoint, status, extra }: &EndpointStatus| {
        let member_id = status.header.unwrap_or_default().member_id;
        let size = |bytes: i64| go::show_size(u64::try_from(bytes).unwrap_or(0));
        let unused_percent = match status.db_size {
            0 => 0,
            db_size => 100 - status.db_size_in_use.saturating_mul(100) / db_size,
        };
        let downgrade = status.downgrade_info.clone().unwrap_or_default();
        let mut cells = vec![
            endpoint.clone(),
            format!("{member_id:x}"),
            status.version.clone(),
            status.storage_version.clone(),
            size(status.db_size),
            size(status.db_size_in_use),
            format!("{unused_percent}%"),
            size(status.db_size_quota),
            (status.leader == member_id).to_string(),
            status.is_learner.to_string(),
            status.raft_term.to_string(),
            status.raft_index.to_string(),
            status.raft_applied_index.to_string(),
            status.errors.join(", "),
            downgrade.target_version,
            downgrade.enabled.to_string(),
        ];
        cells.extend(extra.iter().map(|(_, value)| value.clone()));
        cells
    };
    let mut headings = vec![
        "endpoint",
        "ID",
        "version",
        "storage version",
        "db size",
        "in use",
        "percentage not in use",
        "quota",
        "is leader",
        "is learner",
        "raft term",
        "raft index",
        "raft applied index",
        "errors",
        "downgrade target version",
        "downgrade enabled",
    ];
    if let Some(first) = endpoints.first() {
        headings.extend(first.extra.iter().map(|(name, _)| *name));
    }
    Table { headings, rows: endpoints.iter().map(row).collect() }
}

pub(super) fn hashes(endpoints: &[EndpointHash]) -> Table {
    let row = |EndpointHash { endpoint, hash }: &EndpointHash| {
        vec![endpoint.clone(), hash.hash.to_string(), hash.hash_revision.to_string()]
    };
    Table {
        headings: vec!["endpoint", "hash", "hash_revision"],
        rows: endpoints.iter().map(row).collect(),
    }
}
