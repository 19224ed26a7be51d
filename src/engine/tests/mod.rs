//! Tests against a model, with faults of the disk, and of the bytes.

mod choice;
mod faults;
mod model;
mod shapes;
