//! Tests of undelete.
