//! People and pipelines with rights: they log in from other machines, with `coffer` and with Docker's client.

#[path = "access/calls.rs"]
mod calls;
#[path = "access/issuer.rs"]
mod issuer;
#[path = "access/lasting.rs"]
mod lasting;
#[path = "access/login.rs"]
mod login;
#[path = "access/oidc.rs"]
mod oidc;
#[path = "access/people.rs"]
mod people;
#[path = "access/pipelines.rs"]
mod pipelines;
#[path = "access/policy.rs"]
mod policy;
#[path = "access/story.rs"]
mod story;
