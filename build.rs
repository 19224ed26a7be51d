//! Links `src/runtime/rings.rs` in place of liburing's function that makes a ring.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-link-arg=-Wl,--wrap=__sys_io_uring_setup");
}
