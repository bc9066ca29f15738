//! Tests of the storage from outside. They are one program, which is compiled and linked once.

mod backup;
mod data_path;
mod gaps;
mod holes;
mod log;
mod model;
mod spans;
mod sync;
