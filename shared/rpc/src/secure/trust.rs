//! Decides which node certificates are trusted, and classifies TLS errors.

use std::fmt;
use std::io;
use std::sync::Arc;

use dsync_core::access::Member;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, TrustAnchor, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    AlertDescription, CertificateError, DigitallySignedStruct, DistinguishedName, Error,
    OtherError, SignatureScheme,
};
use webpki::{EndEntityCert, KeyUsage, anchor_from_trusted_cert, spki_for_anchor};

use super::{Credentials, Fingerprint};

/// The CAs that sign the certificates of a cluster's nodes.
#[derive(Debug, Clone, Default)]
pub struct Trust {
    /// CAs known by the fingerprint of their key; nodes send the CA certificate in their chain.
    pub keys: Vec<Fingerprint>,
    /// CAs known by their certificate.
    pub roots: Vec<CertificateDer<'static>>,
    /// The cluster that nodes must belong to, or `None` if the CA signs for only one cluster.
    pub cluster: Option<String>,
}

impl Trust {
    /// Verifies that a CA of the cluster signed the certificate, and returns the node that it
    /// names.
    fn verify_node_certificate(
        &self,
        certificate: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
        usage: KeyUsage,
        provider: &CryptoProvider,
    ) -> Result<Member, Error> {
        let leaf = EndEntityCert::try_from(certificate).map_err(|_| bad_encoding())?;
        let known = others
            .iter()
            .filter_map(|one| parse_trust_anchor(one))
            .filter(|one| self.trusts_key_of(one));
        let roots = self.roots.iter().filter_map(|one| parse_trust_anchor(one));
        let anchors: Vec<TrustAnchor<'_>> = roots.chain(known).collect();
        let algorithms = provider.signature_verification_algorithms.all;
        leaf.verify_for_usage(algorithms, &anchors, others, now, usage, None, None)
            .map_err(|error| Error::InvalidCertificate(to_certificate_error(&error)))?;
        let named = first_member_in_certificate(&leaf);
        match (&self.cluster, &named) {
            (Some(cluster), Some(member)) if *cluster != member.cluster => {}
            (_, Some(member)) => return Ok(member.clone()),
            (_, None) => {}
        }
        let named = named.map_or_else(|| "no node".to_owned(), |member| member.to_string());
        let ours = self.cluster.as_deref().unwrap_or("CLUSTER");
        let other = OtherError(Arc::new(ForeignCertificate(format!(
            "its certificate names {named}, not dsync://{ours}/ROLE/NODE_ID"
        ))));
        Err(Error::InvalidCertificate(CertificateError::Other(other)))
    }

    /// Checks whether a node with these trust settings would currently accept `chain` as a node's
    /// certificate chain.
    ///
    /// # Errors
    /// Returns the reason why the chain would be rejected.
    pub fn accepts(&self, chain: &[CertificateDer<'static>]) -> Result<(), String> {
        let (leaf, others) = chain.split_first().ok_or("the certificate chain is empty")?;
        let provider = super::network::provider();
        let now = UnixTime::now();
        for usage in [KeyUsage::server_auth(), KeyUsage::client_auth()] {
            let checked = self.verify_node_certificate(leaf, others, now, usage, &provider);
            checked.map_err(|error| {
                let is = |reason: CertificateError| error == Error::InvalidCertificate(reason);
                if matches!(
                    error,
                    Error::InvalidCertificate(CertificateError::ExpiredContext { .. })
                ) {
                    "the certificate has expired: renew it, or correct the clock".to_owned()
                } else if is(CertificateError::NotValidYet) {
                    "the certificate is not valid yet: check the clock".to_owned()
                } else if is(CertificateError::UnknownIssuer) {
                    "no CA in TLS_CA has signed the certificate for servers and clients".to_owned()
                } else {
                    error.to_string()
                }
            })?;
        }
        Ok(())
    }

    /// Adds the certificate of the CA to the chain: clients know a CA only by its key, and need its
    /// certificate.
    #[must_use]
    pub fn complete(
        &self,
        mut chain: Vec<CertificateDer<'static>>,
    ) -> Vec<CertificateDer<'static>> {
        let issuer = chain.last().and_then(|last| {
            EndEntityCert::try_from(last).ok().map(|certificate| certificate.issuer().to_vec())
        });
        let signed = |root: &&CertificateDer<'static>| {
            let subject = parse_trust_anchor(root).map(|authority| authority.subject.to_vec());
            subject.is_some() && subject == issuer && !chain.contains(root)
        };
        let missing: Vec<_> = self.roots.iter().filter(signed).cloned().collect();
        chain.extend(missing);
        chain
    }

    fn trusts_key_of(&self, authority: &TrustAnchor<'_>) -> bool {
        self.keys.contains(&Fingerprint::of_key(&spki_for_anchor(authority)))
    }
}

/// Returns the fingerprints of the certificates in a PEM text.
///
/// # Errors
/// There is no certificate, or an invalid one.
pub fn authorities_in(pem: &[u8]) -> Result<Vec<Fingerprint>, String> {
    let mut found = Vec::new();
    for certificate in CertificateDer::pem_slice_iter(pem) {
        let certificate = certificate.map_err(|error| error.to_string())?;
        let authority =
            parse_trust_anchor(&certificate).ok_or("one of the certificates cannot be read")?;
        found.push(Fingerprint::of_key(&spki_for_anchor(&authority)));
    }
    if found.is_empty() { Err("no PEM certificate was found".to_owned()) } else { Ok(found) }
}

/// Returns the name of the cluster in the first certificate of a PEM text.
///
/// # Errors
/// There is no certificate, or it does not contain a node.
pub fn cluster_in(pem: &[u8]) -> Result<String, String> {
    let first = CertificateDer::pem_slice_iter(pem).next().ok_or("no PEM certificate was found")?;
    let certificate = first.map_err(|error| error.to_string())?;
    let member =
        member_in(&certificate).ok_or("the certificate has no dsync://CLUSTER/ROLE/NODE_ID")?;
    Ok(member.cluster)
}

/// A certificate that a CA of the cluster signed for another purpose.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct ForeignCertificate(String);

fn parse_trust_anchor<'a>(certificate: &'a CertificateDer<'_>) -> Option<TrustAnchor<'a>> {
    anchor_from_trusted_cert(certificate).ok()
}

fn first_member_in_certificate(leaf: &EndEntityCert<'_>) -> Option<Member> {
    leaf.valid_uri_names().find_map(Member::parse)
}

/// Returns the node that a certificate names. This function does not verify the certificate; the
/// handshake does.
pub fn member_in(certificate: &CertificateDer<'_>) -> Option<Member> {
    first_member_in_certificate(&EndEntityCert::try_from(certificate).ok()?)
}

/// Returns all node identities in a certificate. A node that runs all roles has one identity per
/// role.
pub fn members_in(certificate: &CertificateDer<'_>) -> Vec<Member> {
    let Ok(leaf) = EndEntityCert::try_from(certificate) else { return Vec::new() };
    leaf.valid_uri_names().filter_map(Member::parse).collect()
}

fn bad_encoding() -> Error {
    Error::InvalidCertificate(CertificateError::BadEncoding)
}

#[expect(clippy::wildcard_enum_match_arm, reason = "whoever is no member is a stranger")]
fn to_certificate_error(error: &webpki::Error) -> CertificateError {
    match error {
        &webpki::Error::CertExpired { time, not_after } => {
            CertificateError::ExpiredContext { time, not_after }
        }
        webpki::Error::CertNotValidYet { .. } => CertificateError::NotValidYet,
        webpki::Error::BadDer => CertificateError::BadEncoding,
        _ => CertificateError::UnknownIssuer,
    }
}

/// Returns a certificate's validity period, in seconds since 1970. webpki exposes these dates only
/// in its errors, and checks them before anything else, so this function provokes those errors.
pub(super) fn validity_period(der: &CertificateDer<'_>) -> Option<(u64, u64)> {
    let certificate = EndEntityCert::try_from(der).ok()?;
    let error_at = |seconds| {
        let time = UnixTime::since_unix_epoch(std::time::Duration::from_secs(seconds));
        let usage = KeyUsage::server_auth();
        certificate.verify_for_usage(&[], &[], &[], time, usage, None, None).err()
    };
    let webpki::Error::CertExpired { not_after, .. } = error_at(u64::MAX)? else { return None };
    let Some(webpki::Error::CertNotValidYet { not_before, .. }) = error_at(0) else {
        return Some((0, not_after.as_secs()));
    };
    Some((not_before.as_secs(), not_after.as_secs()))
}

/// Verifies the certificate of the other side in a handshake.
#[derive(Debug)]
pub(super) struct Verifier {
    pub(super) trust: Trust,
    /// The node's own credentials, whose trusted CAs override `trust` once they have been renewed.
    pub(super) me: Option<Arc<Credentials>>,
    pub(super) provider: Arc<CryptoProvider>,
}

impl Verifier {
    fn trust(&self) -> Trust {
        let newer = self.me.as_ref().and_then(|me| me.trust.read().clone());
        newer.unwrap_or_else(|| self.trust.clone())
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let usage = KeyUsage::server_auth();
        self.trust().verify_node_certificate(
            end_entity,
            intermediates,
            now,
            usage,
            &self.provider,
        )?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let known = &self.provider.signature_verification_algorithms;
        verify_tls12_signature(message, certificate, signed, known)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let known = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signed, known)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

impl ClientCertVerifier for Verifier {
    /// Clients have no certificate: they send a token.
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let usage = KeyUsage::client_auth();
        self.trust().verify_node_certificate(
            end_entity,
            intermediates,
            now,
            usage,
            &self.provider,
        )?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        ServerCertVerifier::verify_tls12_signature(self, message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        ServerCertVerifier::verify_tls13_signature(self, message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ServerCertVerifier::supported_verify_schemes(self)
    }
}

/// Why a TLS connection failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TlsError {
    /// The other side does not use TLS.
    Plain,
    /// The other side does not belong to this cluster.
    Stranger,
    /// The other side rejects our certificate.
    Refused,
    /// A certificate is not valid yet or has expired.
    Clock,
}

impl fmt::Display for TlsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl TlsError {
    /// Classifies the error of an encrypted connection, or returns `None` if it is not recognized.
    #[expect(clippy::wildcard_enum_match_arm, reason = "rustls has more errors than advice is for")]
    pub fn of(error: &io::Error) -> Option<Self> {
        let error = error.get_ref()?.downcast_ref::<Error>()?;
        Some(match error {
            Error::InvalidMessage(_) | Error::AlertReceived(AlertDescription::ProtocolVersion) => {
                Self::Plain
            }
            Error::InvalidCertificate(
                CertificateError::Expired
                | CertificateError::NotValidYet
                | CertificateError::ExpiredContext { .. },
            )
            | Error::AlertReceived(AlertDescription::CertificateExpired) => Self::Clock,
            Error::InvalidCertificate(_) => Self::Stranger,
            Error::AlertReceived(_) => Self::Refused,
            _ => return None,
        })
    }

    /// Describes any error of a connection.
    pub fn explain(error: &io::Error) -> String {
        let tls = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>());
        if let Some(Error::InvalidCertificate(CertificateError::Other(other))) = tls {
            return other.to_string();
        }
        if let Some(Error::InvalidCertificate(CertificateError::ExpiredContext {
            time,
            not_after,
        })) = tls
        {
            let ago = dsync_core::text::duration(
                time.as_secs().saturating_sub(not_after.as_secs()) * 1_000,
            );
            return format!(
                "a certificate is not valid at this time: by the clock here, it expired {ago} ago"
            );
        }
        Self::of(error).map_or_else(|| error.to_string(), |tls_error| tls_error.to_string())
    }

    /// Returns a description of the error.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Plain => {
                "it does not use TLS: it is a node without CLUSTER_SECRET, or not a node"
            }
            Self::Stranger => {
                "its certificate does not belong to this cluster: it has a different CLUSTER_SECRET"
            }
            Self::Refused => {
                "it rejected our certificate: it has a different CLUSTER_SECRET or another TLS_CA, \
                 or is a browser that does not trust `dsctl ca`"
            }
            Self::Clock => {
                "a certificate is not valid at this time: compare the clocks of both machines"
            }
        }
    }
}
