//! The messages of the wire and of the disk, generated from `proto/`. No rule lives here but how much memory
//! one may take.
//!
//! Named only at the edges, which `tests/tests/structure/places.rs` lists.

mod accessors;
pub mod bound;
pub mod codec;

/// What `coffer` and `cofferd` say to each other.
pub mod v1 {
    include!("generated/coffer.v1.rs");
}

/// What a service is: in calls, in the log, and for the node that runs its tasks.
pub mod spec {
    pub use v1::*;

    /// Where other messages look for them.
    pub mod v1 {
        include!("generated/coffer.spec.v1.rs");
    }
}

/// What the processes of one node say to each other.
pub mod processes {
    pub use v1::*;

    /// As deep as the others, which it names.
    pub mod v1 {
        include!("generated/coffer.processes.v1.rs");
    }
}

/// What stands in the log and in snapshots, below the seal.
pub mod stored {
    pub use v1::*;

    /// Where other messages look for them.
    pub mod v1 {
        include!("generated/coffer.stored.v1.rs");
    }
}

/// How nodes speak to managers, as every Docker Engine does.
pub mod swarmkit {
    include!("generated/docker.swarmkit.v1.rs");
}
