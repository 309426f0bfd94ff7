//! Time that passes while a cluster is idle stays passed.
