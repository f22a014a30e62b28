//! Tests of the mesh policy, its watch and the traffic reports.
