//! Commands that compare states of the keys, and put keys back as new writes.
//!
//! Each reads one to three [`source`]s in the order of the keys, so its memory does not grow with
//! their number. Those that write pass each key to the [`plan`], which prints the changes, asks, and
//! has them [written](mod@write).

pub(crate) mod diff;
pub(crate) mod export;
pub(crate) mod import;
mod plan;
pub(crate) mod revert;
mod source;
pub(crate) mod undo;
mod write;

use super::global::Global;
use super::print::{Format, Printer};
use crate::failure::Failure;

fn simple_printer(global: &Global) -> Result<Printer, Failure> {
    let refusal = || Failure::bad_flag_value("this command only supports the simple output format");
    Some(global.printer()?).filter(|printer| printer.format == Format::Simple).ok_or_else(refusal)
}
