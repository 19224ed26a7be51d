//! `documents`: puts, gets and lists of JSON documents.

mod text;

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::SeqCst};
use std::time::Instant;

use bytes::Bytes;
use clap::Args;
use urd_proto::etcdserverpb::{PutResponse, RangeRequest, RangeResponse};

use self::text::Texts;
use super::messages::{get, prefix_range, put, put_op, revision_of};
use super::preparation::{apply_all, clear};
use super::thread::{LoadClient, Method, ScenarioThread};
use super::{Scenario, ScenarioFuture};
use crate::args::Amount;
use crate::generate::{scale_below, seeded_random};
use crate::schedule::ScheduledRequest;

const PREFIX: &str = "benchmark-documents/";
/// Describes the documents once all are written, so that the next run can use them. It sorts after
/// them.
const DESCRIPTION_KEY: &str = "benchmark-documents/description";

#[derive(Clone, Debug, Args)]
pub(crate) struct DocumentsArgs {
    #[command(flatten)]
    pub(crate) amount: Amount,
    /// Number of documents. They are written first, unless an earlier run has left the same ones
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    documents: u64,
    /// Size of the smallest document in bytes
    #[arg(long, default_value_t = 4000, value_parser = clap::value_parser!(u32).range(i64::from(text::BYTES_MIN)..))]
    min_size: u32,
    /// Size of the largest document in bytes
    #[arg(long, default_value_t = 400_000)]
    max_size: u32,
    /// Relative frequency of puts
    #[arg(long, default_value_t = 10)]
    put_weight: u32,
    /// Relative frequency of gets
    #[arg(long, default_value_t = 89)]
    get_weight: u32,
    /// Relative frequency of lists
    #[arg(long, default_value_t = 1)]
    list_weight: u32,
    /// Documents in each list
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u64).range(1..))]
    page: u64,
}

pub(crate) struct Documents {
    args: DocumentsArgs,
    seed: u64,
    texts: Texts,
    /// For each document, the revision of its last acknowledged put.
    acknowledged: Vec<AtomicI64>,
}

fn key(number: u64) -> Bytes {
    format!("{PREFIX}{number:012}").into()
}

impl Documents {
    pub(crate) fn new(args: &DocumentsArgs, seed: u64) -> Result<Documents, String> {
        let DocumentsArgs { min_size, max_size, .. } = *args;
        if min_size > max_size {
            return Err(format!("--min-size={min_size} exceeds --max-size={max_size}"));
        }
        if [args.put_weight, args.get_weight, args.list_weight] == [0; 3] {
            return Err(
                "one of --put-weight, --get-weight and --list-weight must be above 0".into()
            );
        }
        let texts = Texts::new(seed, [min_size as usize, max_size as usize]);
        let acknowledged = (0..args.documents).map(|_| AtomicI64::new(0)).collect();
        Ok(Documents { args: args.clone(), seed, texts, acknowledged })
    }

    async fn write_unless_present(
        self: &Arc<Self>,
        thread: &Rc<ScenarioThread>,
    ) -> Result<(), String> {
        let DocumentsArgs { documents, min_size, max_size, .. } = self.args;
        let description =
            format!("{documents} of {min_size} to {max_size} bytes, seed {}", self.seed);
        let channel = thread.channel(0);
        let (found, _): (RangeResponse, _) =
            thread.call(&channel, Method::Range, &get(DESCRIPTION_KEY.into())).await?;
        if found.kvs.first().is_some_and(|pair| pair.value == description) {
            return Ok(());
        }
        clear(thread, PREFIX).await?;
        let this = self.clone();
        let write = move |number| put_op(put(key(number), this.texts.document(number, 0)));
        apply_all(thread, documents, max_size as usize, write).await?;
        let request = put(DESCRIPTION_KEY.into(), description.into());
        thread.call::<_, PutResponse>(&channel, Method::Put, &request).await.map(drop)
    }

    async fn send(
        &self,
        thread: &ScenarioThread,
        client: &LoadClient,
        number: u64,
    ) -> (&'static str, Result<Instant, String>) {
        let args = &self.args;
        let [puts, gets, lists] =
            [args.put_weight, args.get_weight, args.list_weight].map(u64::from);
        let below = |draw, bound| scale_below(seeded_random(self.seed, 2 * number + draw), bound);
        let choice = below(0, puts + gets + lists);
        if choice < puts {
            ("put", self.write(thread, client, below(1, args.documents), number + 1).await)
        } else if choice < puts + gets {
            ("get", self.read(thread, client, below(1, args.documents), 1).await)
        } else {
            let count = args.page.min(args.documents);
            ("list", self.read(thread, client, below(1, args.documents - count + 1), count).await)
        }
    }

    async fn write(
        &self,
        thread: &ScenarioThread,
        client: &LoadClient,
        number: u64,
        version: u64,
    ) -> Result<Instant, String> {
        let request = put(key(number), self.texts.document(number, version));
        let (response, at): (PutResponse, _) =
            thread.call(&client.channel, Method::Put, &request).await?;
        self.acknowledged[number as usize].fetch_max(revision_of(response.header), SeqCst);
        Ok(at)
    }

    /// Reads `count` documents from `first` on. A list is a page of the prefix, as a client that
    /// paginates would request it.
    async fn read(
        &self,
        thread: &ScenarioThread,
        client: &LoadClient,
        first: u64,
        count: u64,
    ) -> Result<Instant, String> {
        let request = match count {
            1 => get(key(first)),
            _ => {
                RangeRequest { key: key(first), limit: count.cast_signed(), ..prefix_range(PREFIX) }
            }
        };
        let numbers = first..first + count;
        let oldest: Vec<i64> =
            numbers.clone().map(|it| self.acknowledged[it as usize].load(SeqCst)).collect();
        let (response, at): (RangeResponse, _) =
            thread.call(&client.channel, Method::Range, &request).await?;
        let is_right = response.kvs.len() == oldest.len()
            && response.kvs.iter().zip(numbers).zip(oldest).all(|((pair, number), oldest)| {
                pair.key == key(number)
                    && pair.mod_revision >= oldest
                    && self.texts.is_intact(number, &pair.value)
            });
        if !is_right {
            thread.record_error("check", "a document was missing, damaged or stale".into());
        }
        Ok(at)
    }
}

impl Scenario for Documents {
    fn run(self: Arc<Self>, thread: Rc<ScenarioThread>) -> ScenarioFuture {
        Box::pin(async move {
            if thread.index == 0 {
                self.write_unless_present(&thread).await?;
            }
            thread.begin_load()?;
            thread
                .run_clients(
                    async move |thread: &ScenarioThread,
                                client: &LoadClient,
                                request: ScheduledRequest| {
                        self.send(thread, client, request.number).await
                    },
                )
                .await;
            Ok(())
        })
    }
}
