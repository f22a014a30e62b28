//! Tests for masking.
