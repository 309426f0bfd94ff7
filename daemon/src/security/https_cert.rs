//! The certificate presented to HTTP clients, which need an ECDSA key and a matching host name.
//!
//! Like the CA for nodes, its CA is derived from the cluster secret, so all nodes share it.
//! `dsctl ca` prints both CAs.

use std::net::IpAddr;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use dsync::net::split_address;
use dsync::secure::{ClusterSecret, Credentials};
use dsync_core::config::NodeConfig;
use p256::SecretKey;
use p256::elliptic_curve::sec1::ToSec1Point as _;
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, SanType};
use rustls::pki_types::PrivatePkcs8KeyDer;
use time::OffsetDateTime;

use super::node_cert::{self, Authority, Failure};

/// The fixed bytes of a PKCS #8 key (RFC 5915) that precede the private scalar and the public
/// point.
const PKCS8_BEGIN: [u8; 36] = [
    0x30, 0x81, 0x87, 0x02, 0x01, 0x00, 0x30, 0x13, 0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02,
    0x01, 0x06, 0x08, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07, 0x04, 0x6d, 0x30, 0x6b, 0x02,
    0x01, 0x01, 0x04, 0x20,
];
const PKCS8_MIDDLE: [u8; 5] = [0xa1, 0x44, 0x03, 0x42, 0x00];

/// Derives the CA for HTTP clients, and returns it with its certificate.
pub(super) fn derive_https_ca(secret: &ClusterSecret) -> Result<Authority, Failure> {
    let key =
        SecretKey::from_slice(&secret.web_authority_key()).map_err(|error| error.to_string())?;
    let public = key.public_key().to_sec1_point(false);
    let pkcs8 = [&PKCS8_BEGIN, &key.to_bytes()[..], &PKCS8_MIDDLE, public.as_bytes()].concat();
    let pkcs8 = PrivatePkcs8KeyDer::from(pkcs8);
    let key = KeyPair::from_pkcs8_der_and_sign_algo(&pkcs8, &PKCS_ECDSA_P256_SHA256)?;
    // Include the cluster in the name, so that a trust store can hold the CAs of several clusters.
    let name = format!("dsync cluster {}", secret.authority().short());
    node_cert::create_self_signed_ca(key, &name)
}

/// Returns the certificates of both authorities, in PEM.
pub(super) fn ca_certificates_pem(secret: &ClusterSecret) -> Result<String, Failure> {
    let web = derive_https_ca(secret)?.1;
    let nodes = node_cert::derive_node_ca(secret)?.1;
    Ok([web.der(), nodes.der()].map(|one| encode_certificate_pem(one)).concat())
}

fn encode_certificate_pem(certificate: &[u8]) -> String {
    let mut text = "-----BEGIN CERTIFICATE-----\n".to_owned();
    let encoded = BASE64_STANDARD.encode(certificate);
    let mut rest = encoded.as_str();
    while !rest.is_empty() {
        let (line, more) = rest.split_at(rest.len().min(64));
        text.push_str(line);
        text.push('\n');
        rest = more;
    }
    text + "-----END CERTIFICATE-----\n"
}

/// Creates a certificate for a node with these host names and addresses.
pub(super) fn issue_https_certificate(
    secret: &ClusterSecret,
    names: &[String],
    now: OffsetDateTime,
) -> Result<Credentials, Failure> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let name = |name: &String| -> Result<SanType, Failure> {
        Ok(match name.parse::<IpAddr>() {
            Ok(address) => SanType::IpAddress(address),
            Err(_) => SanType::DnsName(name.clone().try_into()?),
        })
    };
    let names = names.iter().map(name).collect::<Result<_, _>>()?;
    node_cert::sign(&key, &derive_https_ca(secret)?, "dsync", names, now)
}

/// Returns the host names and addresses that clients may use to reach this node.
pub(super) fn certificate_host_names(config: &NodeConfig, machine: &str) -> Vec<String> {
    let host = |address: &str| split_address(address).ok().map(|(host, _)| host.to_owned());
    let given = config.security.names.iter().cloned();
    let own = [host(&config.advertise), Some(config.host.clone()), Some(machine.to_owned())];
    let always = ["dsync", "localhost", "127.0.0.1", "::1"].map(str::to_owned);
    let mut names: Vec<String> =
        always.into_iter().chain(own.into_iter().flatten()).chain(given).collect();
    // Drop unspecified addresses such as 0.0.0.0, and machine names that are not valid host names.
    names.retain(|name| match name.parse::<IpAddr>() {
        Ok(address) => !address.is_unspecified(),
        Err(_) => is_valid_host_name(name),
    });
    names.sort();
    names.dedup();
    names
}

fn is_valid_host_name(name: &str) -> bool {
    let letter = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'-' | b'_' | b'*');
    !name.is_empty() && name.len() <= 253 && name.bytes().all(letter)
}
