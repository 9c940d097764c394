//! Consul's API and DNS.

mod catalog;
mod clients;
mod compare;
mod dns;
mod kv;
mod port;
mod registration;
