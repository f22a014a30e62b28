//! Tests of the fuzz targets and of the code that runs them.

mod harness;
mod replay;
