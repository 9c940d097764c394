//! Access control tests. People and pipelines log in from other machines with `coffer` and with
//! Docker's client.

mod calls;
pub(crate) mod exposure;
pub(crate) mod issuer;
mod lifecycle;
mod login;
mod noisy_neighbor;
mod oidc;
pub(crate) mod people;
mod pipelines;
mod policy;
mod revocation;
mod story;
mod teams;
