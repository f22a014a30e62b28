//! Seeded simulations of the state machine, and checks of their recorded inputs.

mod certificates;
mod recorded_log;
mod seeds;
mod sites;
mod years;
