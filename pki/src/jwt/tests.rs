//! Each check of a JWT, with a token that fails it alone.
