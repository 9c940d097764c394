//! Converts the core's states and kinds to the API's enums.

use coffer_core::secret::canary::CanaryResult;
use coffer_core::secret::rotation::RoundStep;
use coffer_core::service::holder::HolderState;
use coffer_core::service::volume::{CopyState, HolderKind, OnRotation};
use coffer_proto::v1;

/// A state or kind that has an enum in the API.
pub(super) trait ToWire {
    /// Returns the number of the corresponding value.
    fn to_wire(&self) -> i32;
}

/// Implements `ToWire` for enums whose variants have the same names in the core and in the API.
macro_rules! to_wire {
    ($($core:ident => $wire:ident { $($variant:ident),+ })+) => {$(
        impl ToWire for $core {
            fn to_wire(&self) -> i32 {
                match self {
                    $(Self::$variant { .. } => v1::$wire::$variant.into(),)+
                }
            }
        }
    )+};
}

to_wire! {
    CanaryResult => CanaryState { Passed, Untested, Failed, Aborted }
    CopyState => VolumeState { Failed, Retained, Down, Updating, Removing, Ready }
    HolderKind => HolderKind { Task, Volume, Container, Unit }
    HolderState => HolderState { Delivered, Opened, Stale, Behind, Failing }
    OnRotation => OnRotation { Nothing, Signal, Restart }
    RoundStep => RoundStep { Idle, Waiting, Testing, Canary, Halted }
}
