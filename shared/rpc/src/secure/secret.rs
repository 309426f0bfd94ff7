//! Keys, tokens and passwords derived from the cluster's secret.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use dsync_core::access::{Right, hex};
use dsync_core::text::is_deceptive;
use ring::digest::{SHA256, digest};
use ring::hkdf::{HKDF_SHA256, Salt};
use ring::signature::{Ed25519KeyPair, KeyPair as _};

/// The start of an Ed25519 public key in a certificate (RFC 8410).
const ED25519_SPKI: [u8; 12] =
    [0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00];
/// The HKDF salt, which separates dsync's keys from others that may be derived from the same
/// secret.
const SALT: &[u8] = b"dsync-v1";

/// The 32 secret bytes shared by the nodes of a cluster. Anyone who knows them has full access.
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterSecret([u8; 32]);

impl fmt::Debug for ClusterSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterSecret(****)")
    }
}

impl ClusterSecret {
    /// The user name of the nodes in the cluster's own Redis.
    #[doc(hidden)]
    pub const REDIS_USER: &str = "dsync";

    /// True if a password has the form of those derived from a secret.
    #[doc(hidden)]
    pub fn is_redis_password(text: &str) -> bool {
        URL_SAFE_NO_PAD.decode(text).is_ok_and(|bytes| bytes.len() == 32)
    }

    /// Creates a secret from random bytes.
    pub const fn new(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// Parses base64; surrounding white space is ignored.
    ///
    /// # Errors
    /// Fails if the text is not 32 bytes in base64. The message does not include the text.
    pub fn parse(text: &str) -> Result<Self, String> {
        let bytes = STANDARD
            .decode(trim_visible("secret", text)?)
            .map_err(|_| "the secret is not base64".to_owned())?;
        let count = bytes.len();
        let bytes =
            bytes.try_into().map_err(|_| format!("the secret has {count} bytes, not 32"))?;
        Ok(Self(bytes))
    }

    /// Formats the secret for [`Self::parse`].
    pub fn print(&self) -> String {
        STANDARD.encode(self.0)
    }

    #[expect(clippy::expect_used, reason = "HKDF gives up to 255 blocks; 32 bytes are one")]
    fn derive(&self, what: &str) -> [u8; 32] {
        let key = Salt::new(HKDF_SHA256, SALT).extract(&self.0);
        let mut derived = [0; 32];
        key.expand(&[what.as_bytes()], HKDF_SHA256)
            .and_then(|stream| stream.fill(&mut derived))
            .expect("one block");
        derived
    }

    /// Returns the private key (Ed25519) of the cluster's CA.
    pub fn authority_key(&self) -> [u8; 32] {
        self.derive("ca")
    }

    /// Returns the private key (P-256) of the CA for HTTP clients.
    #[doc(hidden)]
    pub fn web_authority_key(&self) -> [u8; 32] {
        self.derive("ca/web")
    }

    /// Returns the fingerprint of the CA's public key.
    #[expect(clippy::expect_used, reason = "any 32 bytes are a private key of Ed25519")]
    pub fn authority(&self) -> Fingerprint {
        let pair = Ed25519KeyPair::from_seed_unchecked(&self.authority_key()).expect("32 bytes");
        Fingerprint::of_key(&[&ED25519_SPKI, pair.public_key().as_ref()].concat())
    }

    /// Derives the access token that grants `right`.
    pub fn token(&self, right: Right) -> Token {
        Token::new(right, self.derive(&format!("token/{right}")))
    }

    /// Returns the password of the cluster's own Redis.
    pub fn redis_password(&self) -> String {
        URL_SAFE_NO_PAD.encode(self.derive("redis"))
    }

    /// Returns the SHA-256 of the Redis password in hexadecimal, as used in Redis ACLs.
    pub fn redis_password_hash(&self) -> String {
        hex(&sha256(self.redis_password().as_bytes()))
    }
}

/// SHA-256 of a CA's public key.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Fingerprint([u8; 32]);

impl Fingerprint {
    /// Computes the fingerprint of a public key in certificate format (`SubjectPublicKeyInfo`).
    pub(super) fn of_key(key: &[u8]) -> Self {
        Self(sha256(key))
    }

    /// Parses `sha256:` followed by 43 base64 characters.
    ///
    /// # Errors
    /// Fails if the text does not have that form.
    pub fn parse(text: &str) -> Result<Self, String> {
        let bytes = text.strip_prefix("sha256:").and_then(|rest| URL_SAFE_NO_PAD.decode(rest).ok());
        let bytes = bytes.and_then(|bytes| bytes.try_into().ok());
        bytes
            .map(Self)
            .ok_or_else(|| "a fingerprint must be sha256: followed by 43 characters".to_owned())
    }

    /// Returns the first 16 base64 characters of the fingerprint, used as the name of the cluster
    /// in certificates.
    pub fn short(&self) -> String {
        URL_SAFE_NO_PAD.encode(self.0).chars().take(16).collect()
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "sha256:{}", URL_SAFE_NO_PAD.encode(self.0))
    }
}

impl fmt::Debug for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The credentials of a client: `dsync-reader-…`, `dsync-writer-…` or `dsync-admin-…`.
///
/// The role in the text is only for humans: the nodes decide which rights the token has.
#[derive(Clone, PartialEq, Eq)]
pub struct Token(String);

/// Maximum length of a token.
const TOKEN_MAX: usize = 100;

impl Token {
    /// Creates a token from random bytes.
    pub fn new(right: Right, bytes: [u8; 32]) -> Self {
        Self(format!("dsync-{right}-{}", URL_SAFE_NO_PAD.encode(bytes)))
    }

    /// Parses a token, ignoring surrounding white space.
    ///
    /// # Errors
    /// Fails if the text is not a token. The message does not include the text.
    pub fn parse(text: &str) -> Result<Self, String> {
        let text = trim_visible("token", text)?;
        let right = text.strip_prefix("dsync-").and_then(|rest| rest.split_once('-'));
        let good =
            right.is_some_and(|(right, rest)| Right::parse(right).is_some() && !rest.is_empty());
        if good && text.len() <= TOKEN_MAX && text.is_ascii() && !text.contains(char::is_whitespace)
        {
            return Ok(Self(text.to_owned()));
        }
        Err("a token must begin with dsync-reader-, dsync-writer- or dsync-admin-".to_owned())
    }

    /// Returns the secret text of the token, for sending it or showing it to its owner.
    pub fn expose(&self) -> &str {
        &self.0
    }

    /// Returns the SHA-256 of the token, which nodes compare and store.
    pub fn hash(&self) -> [u8; 32] {
        sha256(self.0.as_bytes())
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(****)")
    }
}

/// Trims a credential, and names an invisible character in it. For example, `$(cat FILE)` keeps a
/// byte order mark, and the credential then looks right.
fn trim_visible<'a>(what: &str, text: &'a str) -> Result<&'a str, String> {
    let text = text.trim();
    match text.chars().find(|c| is_deceptive(*c)) {
        Some(hidden) => Err(format!("the {what} contains the invisible character {hidden:?}")),
        None => Ok(text),
    }
}

fn sha256(bytes: &[u8]) -> [u8; 32] {
    let mut hash = [0; 32];
    for (to, from) in hash.iter_mut().zip(digest(&SHA256, bytes).as_ref()) {
        *to = *from;
    }
    hash
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Derived values must not change, because clusters and contexts outlive a version of this
    /// program. The expected values come from another implementation (HMAC-SHA256 by RFC 5869,
    /// Ed25519).
    #[test]
    fn derived_keys_and_tokens_match_known_values() {
        let secret = ClusterSecret::new([7; 32]);
        let again = ClusterSecret::parse(&format!(" {}\n", secret.print())).unwrap();
        assert_eq!(secret, again);
        let tokens = [Right::Reader, Right::Writer, Right::Admin]
            .map(|right| secret.token(right).expose().to_owned());
        assert_eq!(
            tokens,
            [
                "dsync-reader-IlpQtFAgTddB6Mv2shzuy6GUj8-GKiFUDQ3VGOsxfGI",
                "dsync-writer-Yb8dN_263yD_QLL1bWUuW5SLRlauFLSqkrYDsUvCQgI",
                "dsync-admin-Zx1kVSVHwIDSNmp9_oUo5-Ytassw8qSPqcd2CQgUz74",
            ]
        );
        assert!(ClusterSecret::is_redis_password(&secret.redis_password()));
        assert!(!ClusterSecret::is_redis_password("hunter2"));
        assert_eq!(secret.redis_password(), "hkqpqac2DCZPaxRL0aBf0lk9pjPxylwKSgsRQgKD7Yk");
        let authority = "sha256:z2K7cSxxcWc2Qn1V8tqM6sxU7YkHabqPOtjfUapdv-Q";
        assert_eq!(secret.authority().to_string(), authority);
        assert_eq!(Fingerprint::parse(authority), Ok(secret.authority()));
        assert_ne!(ClusterSecret::new([8; 32]).authority(), secret.authority());
    }

    #[test]
    fn debug_output_and_errors_do_not_reveal_secrets() {
        let secret = ClusterSecret::new([7; 32]);
        let shown = format!("{secret:?} {:?}", secret.token(Right::Admin));
        assert_eq!(shown, "ClusterSecret(****) Token(****)");
        for bad in ["", "hunter2", "aHVudGVyMg=="] {
            let why = ClusterSecret::parse(bad).unwrap_err();
            assert!(bad.is_empty() || !why.contains(bad), "{why}");
        }
    }

    #[test]
    fn token_parser_trims_whitespace_and_rejects_malformed_tokens() {
        let token = ClusterSecret::new([7; 32]).token(Right::Reader);
        assert_eq!(Token::parse(&format!("{}\n", token.expose())), Ok(token));
        for bad in ["", "dsync-", "dsync-boss-x", "dsync-admin-", "dsync-admin-a b", "admin"] {
            assert!(Token::parse(bad).is_err(), "{bad}");
        }
        assert!(Token::parse(&format!("dsync-admin-{}", "a".repeat(65_536))).is_err());
    }
}
