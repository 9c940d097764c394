//! The code that the parts of `coffer` share: the command line, the console and the container
//! runtime.

pub mod dotenv;
pub mod private_file;
pub mod variables;
pub mod wording;
