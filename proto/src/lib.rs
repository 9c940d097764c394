//! Wire and storage messages, generated from `proto/`. The handwritten code limits their decoded
//! size, and connects the generated clients and servers to tonic.
//!
//! Only the boundary modules listed in `tests/tests/structure/boundaries.rs` may use this crate.

mod accessors;
pub mod bound;
pub mod client;
pub mod codec;
mod reason;
pub mod server;

pub use reason::ErrorReason;

/// The result of a gRPC call.
pub type Reply<T> = Result<tonic::Response<T>, tonic::Status>;

/// The API between `coffer` and `cofferd`.
pub mod v1 {
    include!("generated/coffer.v1.rs");
}

/// The calls that users make, such as `api::nodes::LIST`, their router, and a list of all calls.
pub mod api {
    use std::sync::Arc;

    use tonic::Streaming;

    use crate::client::Method;
    use crate::server::{Call, ResponseFuture, Routes};
    use crate::v1;

    include!("generated/api.rs");
}

/// Service specs, as used in API calls, in the log, and in assignments to nodes.
pub mod spec {
    pub use v1::*;

    /// The module path that other generated messages expect.
    pub mod v1 {
        include!("generated/coffer.spec.v1.rs");
    }
}

/// Messages between the processes on one node.
pub mod processes {
    pub use v1::*;

    /// This module is nested as deeply as those of the other packages, so that the relative paths
    /// in the generated code resolve.
    pub mod v1 {
        include!("generated/coffer.processes.v1.rs");
    }
}

/// The contents of the log and of snapshots, before encryption.
pub mod stored {
    pub use v1::*;

    /// The module path that other generated messages expect.
    pub mod v1 {
        include!("generated/coffer.stored.v1.rs");
    }
}

/// SwarmKit's protocol between nodes and managers, as used by every Docker Engine.
pub mod swarmkit {
    include!("generated/docker.swarmkit.v1.rs");
}
