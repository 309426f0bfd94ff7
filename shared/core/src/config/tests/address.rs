use crate::config::address::parse_list;
use crate::config::{ADDRESSES_MAX, Address};

#[test]
fn common_address_spellings_are_normalised() {
    for (text, meant) in [
        ("localhost:8001", "localhost:8001"),
        ("  a:1\t", "a:1"),
        ("http://node_lock_2:8002", "node_lock_2:8002"),
        ("HTTP://Node-2.example.COM:8002/", "node-2.example.com:8002"),
        ("a:1/", "a:1"),
        ("node.:1", "node:1"),
        ("127.0.0.1:65535", "127.0.0.1:65535"),
        ("[::1]:8001", "[::1]:8001"),
        ("http://[2001:DB8:0::1]:8001/", "[2001:db8::1]:8001"),
        ("[::ffff:10.0.0.1]:1", "[::ffff:10.0.0.1]:1"),
        ("4f2a9c:1", "4f2a9c:1"),
        ("402958167312:1", "402958167312:1"),
        ("a:0080", "a:80"),
    ] {
        assert_eq!(Address::parse(text).map(|a| a.to_string()), Ok(meant.to_owned()), "{text}");
    }
}

#[test]
fn invalid_addresses_are_rejected_with_the_reason() {
    for (text, why) in [
        ("a", "\"a\" has no port"),
        ("", "\"\" has no port"),
        ("127.0.0.1", "\"127.0.0.1\" has no port"),
        ("a:", "the port is missing"),
        ("a:0", "\"0\" is not a port"),
        ("a:65536", "\"65536\" is not a port"),
        ("a:99999999999999999999", "is not a port"),
        ("a:+80", "\"+80\" is not a port"),
        ("a:-1", "is not a port"),
        ("a:80b", "is not a port"),
        (":8001", "is not a host name"),
        ("::1", "without brackets"),
        ("::1:8001", "without brackets"),
        ("fe80::1:2:3", "without brackets"),
        ("1:2:8001", "has no port"),
        ("[::1]", "has no port"),
        ("[::1:8001", "has no port"),
        ("[::g]:1", "is not a host name"),
        ("[fe80::1%eth0]:1", "is not a host name"),
        ("300.1.1.1:1", "is not an IPv4 address"),
        ("1.2.3:1", "is not an IPv4 address"),
        ("3232235777:1", "is not an IPv4 address"),
        ("a b:1", "it contains ' '"),
        ("a:1 b:2", "has no port"),
        ("user@a:1", "it contains '@'"),
        ("https://a:1", "which dsync does not support"),
        ("redis://a:1", "which dsync does not support"),
        ("a:1/raft", "has a path"),
        ("a?b:1", "it contains '?'"),
        ("${HOST}:1", "are not expanded here"),
        ("-a:1", "is not a host name"),
        ("a-.b:1", "is not a host name"),
        ("a..b:1", "is not a host name"),
        ("bücher:1", "it contains 'ü'"),
    ] {
        let found = Address::parse(text).unwrap_err();
        assert!(found.contains(why), "{text}: {found}");
    }
    let long = format!("{}:1", "a.".repeat(1 << 19));
    assert!(Address::parse(&long).unwrap_err().len() < 400);
}

fn parse_to_strings(text: &str) -> Result<Vec<String>, Vec<String>> {
    parse_list(text).map(|list| list.iter().map(Address::to_string).collect())
}

#[test]
fn address_lists_ignore_spaces_and_empty_entries() {
    for text in ["a:1,b:2", "a:1, b:2", " a:1 ,b:2 , ", "http://a:1/,http://b:2/", ",a:1,,b:2,"] {
        assert_eq!(parse_to_strings(text), Ok(vec!["a:1".to_owned(), "b:2".to_owned()]), "{text}");
    }
    assert_eq!(parse_to_strings(""), Ok(Vec::new()));
    assert_eq!(parse_to_strings(" , "), Ok(Vec::new()));
}

#[test]
fn all_invalid_list_entries_are_reported_together() {
    let found =
        parse_to_strings("a, b:0, c:65536, d:1, D:1, http://d:1, localhost:2, [::1]:2, 0.0.0.0:3");
    let loopback = "127.0.0.1:8001,127.0.0.2:8001,127.0.0.3:8001";
    assert_eq!(
        parse_to_strings(loopback).map(|all| all.join(",")),
        Ok(loopback.to_owned()),
        "each is its own"
    );
    assert_eq!(
        found.unwrap_err(),
        [
            "\"a\" has no port",
            "\"b:0\": \"0\" is not a port, a number from 1 to 65535",
            "\"c:65536\": \"65536\" is not a port, a number from 1 to 65535",
            "\"D:1\" is listed twice",
            "\"http://d:1\" is listed twice",
            "\"[::1]:2\" is listed twice",
            "\"0.0.0.0:3\" is an address to listen on, not one to connect to",
        ]
    );
}

#[test]
fn address_lists_are_limited_to_64_entries() {
    let entries =
        |count: usize| (1..=count).map(|port| format!("a:{port}")).collect::<Vec<_>>().join(",");
    assert_eq!(parse_to_strings(&entries(ADDRESSES_MAX)).map(|l| l.len()), Ok(64));
    let found = parse_to_strings(&entries(200)).unwrap_err();
    assert_eq!(found, ["lists 200 addresses, the limit is 64"]);
}
