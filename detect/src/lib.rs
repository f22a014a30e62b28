//! Threat detection with Sigma rules and learned baselines.
