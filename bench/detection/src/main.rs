//! Detection quality and capacity on simulated and NAB data.

fn main() {}
