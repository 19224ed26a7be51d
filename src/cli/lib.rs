//! What the programs' command lines share: cobra's syntax ([`command_line`]), manual pages and
//! completion scripts ([`manual`]), and [`output`] to a pipe that may close.

pub mod command_line;
pub mod manual;
pub mod output;
