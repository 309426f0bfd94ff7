//! Replicas whose logs or states differ.
