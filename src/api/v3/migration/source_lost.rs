//! `urdctl migrate finish --source-lost`: lets this cluster take writes although the cluster that
//! it follows is unreachable.
//!
//! Clients may have seen revisions of the source that were not copied. One entry ends the
//! migration and raises the revision beyond them, which leaves a [gap](urd_store::gaps). With
//! `--bump-revision` it compacts instead, like etcd's restore.

use std::rc::Rc;
use std::time::Duration;

use urd_base::ids::{LeaseId, Revision};
use urd_base::limits::NUMBER_MAX;
use urd_base::version::Feature;
use urd_proto::urdpb::{Check, FinishRequest, FinishResponse};
use urd_rpc::status::{Code, Status, fixed};
use urd_store::migration::{End, Leases, StandbyFailover, Step};

use super::checks::named_check;
use super::common::{
    ASK_TIMEOUT, NO_CLIENT, newest_etcd_revision, precondition_error, why_incomplete,
    within_ask_timeout,
};
use super::switch::{propose_step, succeed_source};
use crate::migration::leases;
use crate::node::{LogAccess, fail_if_damaged, linearizable};

const NEW_COPY: &str = "a newer copy is being installed, which does not need the source: repeat this command until it is done";
const INVALID_BUMP: Status = fixed(Code::InvalidArgument, "urd: --bump-revision is out of range");
/// The TTL in seconds for a lease whose real one was not copied. It gives a client that is alive
/// time to find this cluster and renew the lease.
const UNKNOWN_TTL: i64 = 60;
const LEASES_PER_STEP: usize = 1000;
/// For a cluster whose version has no gaps yet.
const DEFAULT_BUMP: i64 = 1_000_000_000;

pub(super) async fn finish<N: LogAccess>(
    node: &Rc<N>,
    request: FinishRequest,
) -> Result<FinishResponse, Status> {
    if request.bump_revision < 0 {
        return Err(INVALID_BUMP);
    }
    // Fail early, before the wait for the source. The copy may advance meanwhile, so the revision
    // is read again after it.
    copied_revision(node).await?;
    let staged_steps = || node.published().view.migration_record().map_or(0, |it| it.staged_steps);
    let staged_before = staged_steps();
    let unreachable_reason = confirm_source_unreachable(node).await?;
    let mut checks = vec![named_check("the source does not respond", Ok(unreachable_reason))];
    let Revision(revision) = copied_revision(node).await?;
    if staged_steps() > staged_before {
        return Err(precondition_error(NEW_COPY));
    }
    let view = node.published().view.clone();
    let leaves_gap =
        request.bump_revision == 0 && view.members().version().has(Feature::RevisionGaps);
    let raised_revision = if leaves_gap {
        let now = Duration::from_nanos(u64::try_from(node.unix_nanoseconds()).unwrap_or_default());
        Some(view.gaps().next_end(view.revision(), now).0)
    } else {
        revision.checked_add(match request.bump_revision {
            0 => DEFAULT_BUMP,
            bump => bump,
        })
    };
    drop(view);
    // Stay well below the bound of revisions: members accept no higher ones from each other.
    let raised_revision = match raised_revision {
        Some(raised) if raised.cast_unsigned() <= NUMBER_MAX / 2 => raised,
        _ => return Err(INVALID_BUMP),
    };
    checks.extend(limit_placeholders(node, request.dry_run).await?);
    if !request.dry_run {
        succeed_source(
            node,
            End::Failover(StandbyFailover { revision, raised: raised_revision, leaves_gap }),
            None,
        )
        .await?;
        node.state().migration.wait_for(|progress| progress.phase.is_none()).await;
        tracing::warn!(
            revision,
            raised = raised_revision,
            "the source is declared lost: this cluster accepts writes"
        );
    }
    Ok(FinishResponse { checks, revision, raised_revision, ..FinishResponse::default() })
}

/// Gives each placeholder lease a TTL with which it can expire. Returns a line for the report if
/// there are any.
async fn limit_placeholders<N: LogAccess>(
    node: &Rc<N>,
    is_dry_run: bool,
) -> Result<Option<Check>, Status> {
    let view = node.published().view.clone();
    let list = move || {
        let mut limited = Vec::new();
        let listing = view.for_each_lease(LeaseId(i64::MIN), usize::MAX, |id, lease| {
            if leases::is_placeholder(&lease) {
                limited.push(leases::copied(id, UNKNOWN_TTL));
            }
        });
        listing.map(|_| limited)
    };
    let limited = fail_if_damaged(&**node, node.compute(list).await)?;
    if !is_dry_run {
        for chunk in limited.chunks(LEASES_PER_STEP) {
            propose_step(node, Step::Leases(Leases { set: chunk.to_vec(), gone: Vec::new() }))
                .await?;
        }
    }
    let text = format!("{} without a copied TTL get one of {UNKNOWN_TTL} seconds", limited.len());
    Ok((!limited.is_empty()).then(|| named_check("leases", Ok(text))))
}

/// The last revision copied from etcd. Fails without a migration, or with an incomplete copy.
async fn copied_revision<N: LogAccess>(node: &Rc<N>) -> Result<Revision, Status> {
    linearizable(node).await?;
    if node.published().view.migration_record().is_some_and(|it| !it.steps_to_install().is_empty())
    {
        return Err(precondition_error(NEW_COPY));
    }
    if let Some(reason) = why_incomplete(&**node) {
        return Err(precondition_error(&format!(
            "{reason}; without the source, restore a backup, or the newest \
             member/snap/urd/former-copy-*.db if a member has one"
        )));
    }
    let view = &node.published().view;
    let no_migration =
        || precondition_error("no migration is under way: this cluster takes writes");
    Ok(Revision(view.migration_record().ok_or_else(no_migration)?.revision))
}

/// Verifies that the migration's source is unreachable, and returns the reason. Fails if the source
/// serves or refuses a read.
async fn confirm_source_unreachable<N: LogAccess>(node: &Rc<N>) -> Result<String, Status> {
    let Some(client) = node.state().migration.client() else { return Ok(NO_CLIENT.to_owned()) };
    match within_ask_timeout(&**node, newest_etcd_revision(client, ASK_TIMEOUT)).await {
        Err(status) if matches!(status.code, Code::Unavailable | Code::DeadlineExceeded) => {
            Ok(status.message.into_owned())
        }
        Err(status) => Err(precondition_error(&format!(
            "the source is not lost, but refuses this cluster ({}): correct that, or stop the source",
            status.message
        ))),
        Ok(revision) => Err(precondition_error(&format!(
            "the source responds, at revision {revision}: `urdctl migrate finish` without --source-lost loses nothing"
        ))),
    }
}
