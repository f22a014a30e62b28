//! The Cedar policies of the cluster and of each namespace.
