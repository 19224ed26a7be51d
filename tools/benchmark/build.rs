//! Makes the load generator's rings as the server's are (`src/runtime/rings.rs`), so that a measurement takes less CPU.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-link-arg-bin=benchmark=-Wl,--wrap=__sys_io_uring_setup");
}
