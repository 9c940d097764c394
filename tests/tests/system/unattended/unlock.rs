//! Unlock commands.
