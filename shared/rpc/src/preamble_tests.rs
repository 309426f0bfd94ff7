use proptest::prelude::*;

use super::*;

fn client_hello(id: &str) -> ClientHello {
    let plane = Plane::Client;
    let version = "0.1.0".into();
    ClientHello { plane, id: id.into(), version, auth: None }
}

#[test]
fn handshake_lines_have_the_expected_wire_format() {
    assert_eq!(
        client_hello("node 1=é%").encode().unwrap(),
        format!("DSYNC/1 plane=client id=node%201%3Dé%25 ver=0.1.0 format={}\r\n", Format::LATEST)
    );
    let greeting = Greeting {
        id: "n\r\n1".into(),
        role: Role::Lock,
        cluster: Some(ClusterId(0xabc)),
        proto: (1, 1),
        version: "0.1.0".into(),
    };
    let line = greeting.encode().unwrap();
    let released = "DSYNC/1 OK id=n%0D%0A1 role=lock cluster=0000000000000abc proto=1..1 ver=0.1.0";
    assert_eq!(line, format!("{released} format={}\r\n", Format::LATEST));
    assert_eq!(parse_reply(line.as_bytes()).unwrap().unwrap(), greeting);
    let refusal = Refusal::new("busy", "4096 connections\nare open");
    assert_eq!(refusal.encode(), "DSYNC/1 ERR busy 4096 connections are open\r\n");
    let long = Refusal::new("busy", "é".repeat(600)).encode();
    assert!(long.len() <= LINE_MAX && long.ends_with("\r\n"));
    // The code may itself have been received from the network, so it is sanitized too.
    let odd = Refusal::new(&format!("a\nb{}", "c".repeat(600)), "d").encode();
    assert!(odd.starts_with("DSYNC/1 ERR a bc") && odd.len() == LINE_MAX, "{odd}");
    let read = parse_reply(b"DSYNC/1 ERR busy come back later\n").unwrap().unwrap_err();
    assert_eq!((read.code.as_str(), read.text.as_str()), ("busy", "come back later"));
}

#[test]
fn malformed_handshake_lines_are_rejected_with_a_reason() {
    let cases: [(&[u8], &str); 10] = [
        (b"GET / HTTP/1.1\r\n", "the greeting does not begin with DSYNC/"),
        (b"DSYNC/2 plane=client id=a ver=1\r\n", "the peer uses version 2 of the greeting"),
        (b"DSYNC/x plane=client id=a ver=1", "the greeting's version is not a number"),
        (b"DSYNC/1 plane=clint id=a ver=1", "unknown connection plane \"clint\""),
        (b"DSYNC/1 plane=client ver=1", "the greeting has no id"),
        (b"DSYNC/1 plane=client id=a id=b ver=1", "the greeting has id twice"),
        (
            b"DSYNC/1 plane=client id=a%2 ver=1",
            "the greeting has a % without two hexadecimal digits",
        ),
        (b"DSYNC/1 plane=client id=a%FF ver=1", "an escaped value is not UTF-8"),
        (b"DSYNC/1 plane=client id=\xff ver=1", "the greeting is not UTF-8"),
        (b"DSYNC/1 plane=client id ver=1", "\"id\" is not key=value"),
    ];
    for (line, why) in cases {
        let error = ClientHello::parse(line).unwrap_err().to_string();
        assert!(error.starts_with(why), "{error:?} should be {why:?}");
    }
    assert!(client_hello(&"x".repeat(600)).encode().is_err());
    assert!(parse_reply(b"DSYNC/1 WHAT").is_err());
    assert!(parse_reply(b"DSYNC/1 OK id=a role=king cluster=- proto=1..1 ver=1").is_err());
}

#[test]
fn unknown_handshake_fields_are_ignored() {
    let line = b"DSYNC/1  plane=bulk id=a ver=1 zone=eu\r\n";
    assert_eq!(
        ClientHello::parse(line).unwrap(),
        ClientHello { plane: Plane::Bulk, version: "1".into(), ..client_hello("a") }
    );
}

#[test]
fn handshake_announces_the_latest_supported_format() {
    let latest = Format::LATEST;
    let line = ClientHello { plane: Plane::Peer, ..client_hello("a") }.encode().unwrap();
    assert_eq!(line, format!("DSYNC/1 plane=peer id=a ver=0.1.0 format={latest}\r\n"));
    assert_eq!(format_of(line.as_bytes()), Ok(latest));
    let line = b"DSYNC/1 OK id=a role=lock cluster=- proto=1..1 ver=0.1.0";
    assert_eq!(format_of(line), Ok(Format::FIRST), "a released node says none");
    let line = parse_reply(line).unwrap().unwrap().encode().unwrap();
    assert_eq!(format_of(line.as_bytes()), Ok(latest));
    assert!(format_of(b"DSYNC/1 OK id=a format=new").is_err());
    assert!(format_of(b"DSYNC/1 OK format=2 format=3").is_err());
}

proptest! {
    #[test]
    fn parsing_arbitrary_bytes_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..600)) {
        drop(ClientHello::parse(&bytes));
        drop(parse_reply(&bytes));
        drop(ClientHello::parse(&[b"DSYNC/1 ".as_slice(), &bytes].concat()));
        drop(parse_reply(&[b"DSYNC/1 OK ".as_slice(), &bytes].concat()));
    }

    #[test]
    fn arbitrary_ids_and_credentials_round_trip(id in "\\PC{0,60}|[ %=\\r\\n\\x00]{0,60}", auth in proptest::option::of("\\PC{0,20}")) {
        let sent = ClientHello { auth, ..client_hello(&id) };
        let line = sent.encode();
        if let Ok(line) = line {
            prop_assert!(line.len() <= LINE_MAX);
            prop_assert_eq!(line.matches('\n').count(), 1);
            prop_assert_eq!(ClientHello::parse(line.as_bytes()).unwrap(), sent);
        }
    }
}
