//! Integration tests with real sockets and files. They share one binary to avoid compiling and linking openraft
//! repeatedly.

mod cluster;
mod common;
mod crash;
mod disk;
mod disk_full;
mod erase;
mod peers;
mod snapshots;
