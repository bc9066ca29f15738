//! The program from outside, with one folder for each subject. `tidy` checks the sources.

mod admin;
mod cluster;
mod commands;
mod gateway;
mod operations;
mod protocol;
mod queues;
mod replication;
mod security;
mod simulator;
mod storage;
mod support;
mod tidy;
