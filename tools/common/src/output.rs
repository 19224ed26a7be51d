//! Printing macros that survive a closed pipe, as after `2>&1 | head`. Those of `std` panic there,
//! in the middle of any work.
//!
//! `#[macro_use] extern crate urd_tools;` puts them in the place of `std`'s for a whole program.

pub use urd_cli::output::{UntilClosed, complain, is_closed, print};

/// Like `std`'s macro, but drops the text if the reader has closed the pipe.
#[macro_export]
macro_rules! print {
    ($($argument:tt)*) => {
        $crate::output::print(::std::format!($($argument)*)).expect("write to standard output")
    };
}

/// Like `std`'s macro, but drops the line if the reader has closed the pipe.
#[macro_export]
macro_rules! println {
    () => {
        $crate::print!("\n")
    };
    ($($argument:tt)*) => {
        $crate::print!("{}\n", ::std::format_args!($($argument)*))
    };
}

/// Like `std`'s macro, but ignores a failed write.
#[macro_export]
macro_rules! eprint {
    ($($argument:tt)*) => {{
        ::std::io::Write::write_fmt(&mut ::std::io::stderr(), ::std::format_args!($($argument)*)).ok();
    }};
}

/// Like `std`'s macro, but ignores a failed write.
#[macro_export]
macro_rules! eprintln {
    () => {
        $crate::output::complain("")
    };
    ($($argument:tt)*) => {
        $crate::output::complain(::std::format_args!($($argument)*))
    };
}
