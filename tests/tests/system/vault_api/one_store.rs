//! Tests of one_store.
