//! The threads for work that would block a shard's executor. They start when they are first needed.

use std::rc::Rc;

use urd_runtime::Pool;

const READ_THREADS: usize = 8;

pub(super) struct Threads {
    /// For work that takes much CPU time.
    pub(super) computing: Pool,
    /// For reads of the store that may wait for the disk.
    pub(super) reading: Rc<Pool>,
}

impl Threads {
    pub(super) fn new(cpus: &[usize]) -> Self {
        Self {
            computing: Pool::in_background("urd-compute", 1, cpus.to_vec()),
            reading: Rc::new(Pool::new("urd-read", READ_THREADS, cpus.to_vec())),
        }
    }
}
