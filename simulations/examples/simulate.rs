//! `grapevine simulate` without the rest of the program, for work on the simulator:
//! `cargo run --profile quick -p grapevine-simulations --example simulate -- run split-brain`

#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "a program")]

use std::process::ExitCode;

use clap::CommandFactory as _;
use grapevine_simulations::cli::SimulateArgs;

/// mimalloc: allocation is half of the overhead of a message or a simulated event.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let read_cluster = |_: &_, _: &_| Err("only the whole program can read a cluster".to_owned());
    let command = SimulateArgs::command();
    grapevine_simulations::cli::main(command, std::env::args().skip(1), read_cluster)
}
