//! Extracts the access token from an HTTP request.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use http::{HeaderMap, header};

/// Returns the bearer token, or the password of basic authentication (the user name is ignored).
pub(crate) fn token(headers: &HeaderMap) -> Option<String> {
    let shown = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    let (scheme, value) = shown.split_once(' ')?;
    if scheme.eq_ignore_ascii_case("bearer") {
        return Some(value.trim().to_owned());
    }
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let pair = String::from_utf8(BASE64_STANDARD.decode(value.trim()).ok()?).ok()?;
    pair.split_once(':').map(|(_, password)| password.to_owned())
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn token_is_read_from_bearer_or_basic_authorization() {
        let shown = |value: &str| {
            let value = HeaderValue::from_str(value).unwrap();
            token(&HeaderMap::from_iter([(header::AUTHORIZATION, value)]))
        };
        let basic = BASE64_STANDARD.encode("anybody:secret:1");
        assert_eq!(shown("Bearer secret").as_deref(), Some("secret"));
        assert_eq!(shown("bearer  secret").as_deref(), Some("secret"));
        assert_eq!(shown(&format!("Basic {basic}")).as_deref(), Some("secret:1"));
        for bad in ["secret", "Digest x", "Basic %", "Basic YQ=="] {
            assert_eq!(shown(bad), None, "{bad}");
        }
        assert_eq!(token(&HeaderMap::new()), None);
    }
}
