//! Documents about one node that only `dsctl` prints.

use super::Document;

/// Of `node ping`: who answered, after how many microseconds.
pub fn pings(address: &str, pings: &[(String, u64)]) -> Document {
    let ping =
        |(node, us): &(String, u64)| object!({"node": node, "address": address, "rtt_us": us});
    Document::list("NodePings", "NodePing", pings.iter().map(ping))
}
