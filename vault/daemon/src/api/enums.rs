//! Converts the core's states and kinds to the API's enums.

use coffer_core::access::Verdict;
use coffer_core::acme::KeyStatus;
use coffer_core::catalog::{CheckKind, Health};
use coffer_core::exposure::{ItemKind, ItemState};
use coffer_core::health::timeline::TimelineKind;
use coffer_core::node::{Availability, Role};
use coffer_core::secret::Class;
use coffer_core::secret::canary::CanaryResult;
use coffer_core::secret::rotation::RoundStep;
use coffer_core::service::holder::HolderState;
use coffer_core::service::volume::{CopyState, HolderKind, OnRotation};
use coffer_core::state::event::EventAction;
use coffer_core::state::{CertificateStatus, ChangeState, CreationKind, NextStep};
use coffer_pki::rotation::Phase;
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
    Availability => Availability { Active, Pause, Drain }
    CanaryResult => CanaryState { Passed, Untested, Failed, Aborted }
    CertificateStatus => CertStatus { Valid, Overdue, Replaced, Revoked, Expired, Untrusted }
    ChangeState => ChangeState { Done, Stale, Unconfirmed, Waiting, Blocked, Failed }
    CheckKind => CheckKind { Task, Ttl, Http, Tcp }
    Class => ObjectKind { Secret, Config }
    CopyState => VolumeState { Failed, Retained, Down, Updating, Removing, Ready }
    CreationKind => CreationKind { Workload, Credential, JoinToken }
    EventAction => EventAction { Create, Update, Remove }
    Health => CheckStatus { Passing, Warning, Critical }
    HolderKind => HolderKind { Task, Volume, Container, Unit }
    HolderState => HolderState { Delivered, Opened, Stale, Behind, Failing }
    ItemKind => ItemKind { Access, Gap, Creation, Key, Config, Certificates, Secret, Duplicate }
    ItemState => ItemState {
        Exposed, Active, Frozen, Held, Replaced, Disabled, Removed, Confirmed, Accepted, Adopted
    }
    KeyStatus => AcmeKeyStatus { Open, UsedUp, Expired, Closed, Suspended, Revoked }
    NextStep => NextStep {
        ForceRound, InspectRound, EditFields, StartRound, StoreValue, RestartHolders, Confirm
    }
    OnRotation => OnRotation { Nothing, Signal, Restart }
    Phase => RootPhase { Prepared, Trusting, Reissuing, Retiring, Withdrawing }
    Role => NodeRole { Worker, Manager }
    RoundStep => RoundStep { Idle, Waiting, Testing, Canary, Halted }
    TimelineKind => TimelineKind { Authority, Node, Service, Acme, Issued, Stored }
    Verdict => AccessRequestStatus { Approved, Denied, Withdrawn }
}
