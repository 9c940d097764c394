//! Several managers as real processes: joining, any manager takes any request, managers that are killed,
//! stopped, demoted, away, and keys that change meanwhile.

mod audit;
mod away;
mod external;
mod forced;
mod interrupted;
mod joining;
mod keys;
mod leaders;
mod learner;
mod members;
mod moved;
mod outages;
mod reenrollment;
mod remains;
mod removed;
mod renewal;
mod roles;
mod roots;
mod rotation;
mod serving;
mod shutdown;
mod tasks;
mod workers;
