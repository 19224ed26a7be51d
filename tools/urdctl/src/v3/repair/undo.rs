//! `undo`: takes back the changes of some revisions, and keeps all later ones.

use std::collections::HashSet;
use std::ffi::OsString;
use std::hash::{BuildHasher, RandomState};
use std::rc::Rc;

use bytes::Bytes;
use clap::Args;
use urd_proto::etcdserverpb as pb;
use urd_proto::etcdserverpb::watch_create_request::FilterType;
use urd_proto::mvccpb::event::EventType;

use super::plan::{Plan, PlanArgs, mod_revision};
use super::simple_printer;
use super::source::{Keys, next_row};
use crate::failure::Failure;
use crate::v3::client::Client;
use crate::v3::global::Global;
use crate::v3::history;
use crate::v3::kv::Span;

/// Undo the changes of a revision or a range of revisions, and keep all later ones
///
/// The command prints the planned changes and asks for confirmation. It lists and skips the keys that
/// have changed again. The exit code is 1 if it skips any key.
#[derive(Debug, Args)]
pub(crate) struct UndoArgs {
    /// A revision, or FIRST..LAST, which includes both; `history` lists them
    #[arg(value_parser = revisions)]
    revisions: (i64, i64),
    /// Undo only the changes to keys that begin with this [default: all keys]
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: OsString,
    /// Also restore the keys that have changed again, which discards those changes
    #[arg(long)]
    overwrite: bool,
    #[command(flatten)]
    plan: PlanArgs,
}

fn revisions(text: &str) -> Result<(i64, i64), &'static str> {
    let (first, last) = text.split_once("..").unwrap_or((text, text));
    let revisions = first.parse().ok().zip(last.parse().ok());
    // No write has revision 1.
    let revisions = revisions.filter(|(first, last)| (2..=*last).contains(first));
    revisions.ok_or("write a revision above 1, or an ascending range such as 17..20")
}

pub(crate) async fn run(global: &Global, args: UndoArgs) -> Result<(), Failure> {
    let (printer, span) = (simple_printer(global)?, Span::of_key(args.prefix, true)?);
    let (client, (first, last)) = (Rc::new(Client::new(global)?), args.revisions);
    let newest = span.newest_revision(&client).await?;
    let mut sources = [
        Keys::of_cluster(&client, span.range(), first - 1),
        Keys::of_cluster(&client, pb::RangeRequest { keys_only: true, ..span.range() }, last),
        Keys::of_cluster(&client, span.range(), newest),
    ];
    if last > newest {
        return Err(Failure::error(format!(
            "revision {last} is in the future: the newest is {newest}"
        )));
    }
    // This fails first if the revisions are compacted.
    let mut row = next_row(&mut sources).await?;

    let deleted_later = Deletions::read(&client, &span, last + 1, newest).await?;
    let (mut plan, mut has_keys) = (Plan::new(&client, printer, args.plan), false);
    while let Some((key, [before, after, current])) = row {
        let [was, became, is] = [&before, &after, &current].map(|it| mod_revision(it.as_ref()));
        if was != became {
            let conflict = match is {
                _ if args.overwrite => None,
                0 => deleted_later.has(&key).then(|| "it was deleted later".into()),
                _ => (is != became).then(|| format!("it has changed again in revision {is}")),
            };
            plan.add(&key, before, current, conflict.as_deref()).await?;
            has_keys = true;
        }
        row = next_row(&mut sources).await?;
    }
    if !has_keys {
        return Err(Failure::error(
            "no such key has changed then: check --prefix and `urdctl history`",
        ));
    }
    plan.confirm("Restore", "").await?;
    let now = span.newest_revision(&client).await?;
    let deleted_meanwhile = Deletions::read(&client, &span, newest + 1, now).await?;
    plan.carry_out("Restored", "", |key| deleted_meanwhile.has(key)).await
}

/// The keys that some revisions have deleted. A comparison cannot tell a key that came and went from
/// one that stayed absent. Hashes save memory, and a collision only causes a needless conflict.
#[derive(Default)]
struct Deletions {
    hasher: RandomState,
    hashes: HashSet<u64>,
}

impl Deletions {
    async fn read(
        client: &Rc<Client>,
        span: &Span,
        first: i64,
        last: i64,
    ) -> Result<Deletions, Failure> {
        let request = if history::has_early_progress(client).await {
            // A watch of all events is never silent, and so needs no notification to end.
            Span::of_prefix(Bytes::new()).watch(first)
        } else {
            pb::WatchCreateRequest { filters: vec![FilterType::Noput.into()], ..span.watch(first) }
        };
        let Deletions { hasher, mut hashes } = Deletions::default();
        let replayed = history::replay(client, request, last, false, |response| {
            let deletions = response.events.iter().filter(|it| it.r#type() == EventType::Delete);
            hashes.extend(deletions.flat_map(|it| &it.kv).map(|it| hasher.hash_one(&it.key[..])));
            Ok(())
        });
        replayed.await.map_err(|it| {
            it.context("nothing was changed, because later deletions cannot be read")
        })?;
        Ok(Deletions { hasher, hashes })
    }

    fn has(&self, key: &[u8]) -> bool {
        self.hashes.contains(&self.hasher.hash_one(key))
    }
}
