//! Networks that drop packets or refuse new connections, and name servers that are slow or silent.
