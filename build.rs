//! Links `src/runtime/rings.rs` and `ring_writes.rs` in place of liburing's functions that make a ring and prepare a write.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-link-arg=-Wl,--wrap=__sys_io_uring_setup");
    println!("cargo::rustc-link-arg=-Wl,--wrap=rust_io_uring_prep_write");
    println!("cargo::rustc-link-arg=-Wl,--wrap=rust_io_uring_prep_write_fixed");
}
