//! Locks that are entered several times: each level has its own lease and release.
