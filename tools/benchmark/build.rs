//! Gives the load generator the server's io_uring setup (`src/runtime/rings.rs`), so that a measurement takes less CPU.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-link-arg-bin=benchmark=-Wl,--wrap=__sys_io_uring_setup");
}
