//! Compares the reviewed authorization tables with the code.

mod coverage;
mod tables;
