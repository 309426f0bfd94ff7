//! The certificate of a node, signed by the CA derived from the cluster's secret.

use std::time::Duration;

use dsync::secure::{ClusterSecret, Credentials};
use dsync_core::access::Member;
use dsync_core::node::Role;
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, PKCS_ED25519, SanType,
};
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use time::OffsetDateTime;

/// Validity of a certificate; it is renewed after half of that time.
const VALID: Duration = Duration::from_hours(7 * 24);
/// Tolerance for clock differences.
const SLACK: Duration = Duration::from_secs(3_600);
/// The prefix of an Ed25519 private key in PKCS #8 (RFC 8410).
const ED25519_PKCS8: [u8; 16] = [
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];

/// Returns whether a certificate created at `made` should be renewed, because half of its validity
/// has passed or the clock was set back to before its creation.
pub(super) fn is_renewal_due(made: OffsetDateTime, now: OffsetDateTime) -> bool {
    now < made || now > made + VALID / 2
}

/// An error from the certificate libraries, which does not occur for valid inputs.
pub(super) type Failure = Box<dyn std::error::Error + Send + Sync>;

/// An authority with its certificate.
pub(super) type Authority = (Issuer<'static, KeyPair>, Certificate);

/// Derives the CA for node certificates from the cluster secret.
pub(super) fn derive_node_ca(secret: &ClusterSecret) -> Result<Authority, Failure> {
    let seed = secret.authority_key();
    let pkcs8 = PrivatePkcs8KeyDer::from([&ED25519_PKCS8[..], &seed].concat());
    let key = KeyPair::from_pkcs8_der_and_sign_algo(&pkcs8, &PKCS_ED25519)?;
    create_self_signed_ca(key, "dsync cluster")
}

/// Creates a self-signed CA with the given key and common name.
pub(super) fn create_self_signed_ca(key: KeyPair, name: &str) -> Result<Authority, Failure> {
    let mut authority = CertificateParams::default();
    authority.distinguished_name = common_name(name);
    authority.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    authority.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    let certificate = authority.self_signed(&key)?;
    Ok((Issuer::new(authority, key), certificate))
}

/// Creates a certificate for a node with these roles, valid from `now`. Clients only read the first
/// role.
///
/// # Errors
/// Any error of the library.
pub(super) fn issue_node_certificate(
    secret: &ClusterSecret,
    member: &Member,
    roles: &[Role],
    now: OffsetDateTime,
) -> Result<Credentials, Failure> {
    let mut names = Vec::new();
    for role in roles {
        names.push(SanType::URI(Member { role: *role, ..member.clone() }.to_string().try_into()?));
    }
    // Metrics scrapers need a host name to verify, whichever address they connect to.
    names.push(SanType::DnsName("dsync".to_owned().try_into()?));
    let key = KeyPair::generate_for(&PKCS_ED25519)?;
    sign(&key, &derive_node_ca(secret)?, &member.node, names, now)
}

/// Issues a certificate for `key`, with `name` as its common name and `names` as its subject
/// alternative names.
pub(super) fn sign(
    key: &KeyPair,
    (issuer, authority): &Authority,
    name: &str,
    names: Vec<SanType>,
    now: OffsetDateTime,
) -> Result<Credentials, Failure> {
    let mut own = CertificateParams::default();
    own.distinguished_name = common_name(name);
    own.subject_alt_names = names;
    own.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    own.use_authority_key_identifier_extension = true;
    own.not_before = now - SLACK;
    own.not_after = now + VALID;
    let certificate = own.signed_by(key, issuer)?;
    let chain = vec![certificate.der().clone(), authority.der().clone()];
    let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
    Ok(Credentials::new(chain, key)?)
}

fn common_name(name: &str) -> DistinguishedName {
    let mut names = DistinguishedName::new();
    names.push(DnType::CommonName, name);
    names
}
