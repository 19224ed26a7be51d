//! `txn`: a transaction from standard input. [`txn_text`] parses its lines.

use std::io::BufRead;

use clap::Args;
use urd_proto::etcdserverpb as pb;

use super::arguments::refuse_arguments;
use super::client::Client;
use super::global::Global;
use super::methods::TXN;
use super::txn_text;
use crate::failure::Failure;
use crate::options::NoArguments;
use crate::output::print;

/// Read a transaction from standard input and apply it
///
/// The input has three lists, each followed by an empty line: comparisons, requests if all of them are true, requests
/// otherwise.
///
///     mod("key1") > "0"
///
///     put key1 "overwritten"
///
///     put key1 "created"
///     get key2
///
/// A comparison is TARGET("KEY") OP "VALUE", with the targets version (ver), create (c), mod (m), value (val) and
/// lease, and the operators =, !=, < and >. A request is a put, get or del with its flags.
#[derive(Debug, Args)]
#[command(override_usage = "urdctl txn [options]", verbatim_doc_comment)]
pub(crate) struct TxnArgs {
    #[command(flatten)]
    no_arguments: NoArguments,
    /// Print prompts on standard output
    #[arg(short, long)]
    interactive: bool,
}

pub(crate) async fn run(global: &Global, args: TxnArgs) -> Result<(), Failure> {
    refuse_arguments(&args.no_arguments, "txn command does not accept argument")?;
    let printer = global.printer()?;
    let client = Client::new(global)?;
    let prompt = |text: &str| if args.interactive { print(text) } else { Ok(()) };
    prompt("compares:\n")?;
    let compare = read_section()?
        .iter()
        .map(|line| txn_text::parse_compare(line))
        .collect::<Result<_, _>>()?;
    prompt("success requests (get, put, del):\n")?;
    let success = read_operations().await?;
    prompt("failure requests (get, put, del):\n")?;
    let failure = read_operations().await?;
    let request = pb::TxnRequest { compare, success, failure };
    // Like in etcdctl, a transaction has no timeout, as it may be large.
    printer.print_txn(&client.call_within(None, &TXN, &request).await?)
}

async fn read_operations() -> Result<Vec<pb::RequestOp>, Failure> {
    let mut operations = Vec::new();
    for line in read_section()? {
        operations.push(txn_text::parse_operation(&line).await?);
    }
    Ok(operations)
}

/// Reads one list of a transaction from standard input: the lines up to an empty one. Fails if the
/// input ends first.
fn read_section() -> Result<Vec<Vec<u8>>, Failure> {
    let mut lines = Vec::new();
    let mut input = std::io::stdin().lock();
    loop {
        let mut line = Vec::new();
        input.read_until(b'\n', &mut line).map_err(Failure::invalid_input)?;
        if line.last() != Some(&b'\n') {
            return Err(Failure::invalid_input("EOF"));
        }
        match line.trim_ascii() {
            b"" => return Ok(lines),
            text => lines.push(text.to_vec()),
        }
    }
}
