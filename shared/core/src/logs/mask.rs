//! Masks secrets in texts that leave the cluster.
//!
//! Masking too much is preferred to masking too little. This masks values whose names suggest a
//! secret, credentials in URLs, and the values of flags with such names.

/// The text that replaces a secret.
pub const MASKED: &str = "****";

/// Substrings that mark a name as that of a secret. They are in lower case, without `-` and `_`.
const SECRETS: [&str; 12] = [
    "password",
    "passwd",
    "passphrase",
    "secret",
    "token",
    "credential",
    "authorization",
    "apikey",
    "privatekey",
    "requirepass",
    "masterauth",
    "cookie",
];
/// Short names that indicate a secret only if they match the whole name.
const SHORT: [&str; 4] = ["pass", "pwd", "pw", "auth"];

/// Returns whether `name` suggests that its value is a secret.
pub fn is_secret(name: &str) -> bool {
    let plain: String =
        name.chars().filter(|c| !matches!(c, '-' | '_')).map(|c| c.to_ascii_lowercase()).collect();
    SHORT.contains(&plain.as_str()) || SECRETS.iter().any(|word| plain.contains(word))
}

/// Masks all secrets that can be recognised by their context.
pub fn mask(text: &str) -> String {
    mask_assignments(&mask_flag_values(&mask_urls(&mask_tokens(text))))
}

/// Masks dsync access tokens anywhere in `text`.
pub fn mask_tokens(text: &str) -> String {
    // A shorter suffix after a token prefix is part of a name, such as a host name, and not a
    // secret.
    const SECRET_MIN: usize = 24;
    ["dsync-reader-", "dsync-writer-", "dsync-admin-"].iter().fold(
        text.to_owned(),
        |text, prefix| {
            let mut parts = text.split(prefix);
            let mut safe = parts.next().unwrap_or_default().to_owned();
            for part in parts {
                let rest = part
                    .trim_start_matches(|c: char| c.is_ascii_alphanumeric() || "-_".contains(c));
                safe.extend(if part.len() - rest.len() < SECRET_MIN {
                    [prefix, part]
                } else {
                    [MASKED, rest]
                });
            }
            safe
        },
    )
}

/// Masks credentials in URLs: `redis://user:pass@host` becomes `redis://****@host`.
fn mask_urls(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, after)) = rest.split_once("://") {
        let end = after.find(char::is_whitespace).unwrap_or(after.len());
        let (url, tail) = after.split_at(end);
        safe.push_str(before);
        safe.push_str("://");
        // A password may contain an @: the last one ends it.
        match url.rsplit_once('@') {
            Some((_, host)) => safe.extend([MASKED, "@", host]),
            None => safe.push_str(url),
        }
        rest = tail;
    }
    safe.push_str(rest);
    safe
}

/// Masks the word after `--password` or `Bearer`.
fn mask_flag_values(text: &str) -> String {
    let mut hides = false;
    let mut safe = String::with_capacity(text.len());
    for piece in text.split_inclusive(char::is_whitespace) {
        let word = piece.trim_end();
        if word.is_empty() {
            safe.push_str(piece);
        } else if hides {
            safe.extend([MASKED, piece.strip_prefix(word).unwrap_or_default()]);
            hides = false;
        } else {
            safe.push_str(piece);
            hides = precedes_secret(word);
        }
    }
    safe
}

fn precedes_secret(word: &str) -> bool {
    let bare = word.trim_start_matches(['"', '\'']);
    let flag = bare.starts_with('-') && !bare.contains(['=', ':']) && is_secret(bare);
    flag || matches!(bare, "Bearer" | "bearer" | "Basic" | "requirepass" | "masterauth")
}

/// Masks `password=x`, `password: x` and `"password": "x"`.
fn mask_assignments(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(at) = rest.find(['=', ':']) {
        let (before, after) = rest.split_at(at);
        let (sign, after) = after.split_at(1);
        safe.extend([before, sign]);
        rest = after;
        if is_secret(trailing_name(before)) {
            let value = after.trim_start();
            let blanks = after.len() - value.len();
            safe.push_str(after.split_at(blanks).0);
            let (secret, behind) = value.split_at(value_length(value));
            safe.push_str(if secret.is_empty() { "" } else { MASKED });
            rest = behind;
        }
    }
    safe.push_str(rest);
    safe
}

/// Returns the name at the end of `text`, without quotes.
fn trailing_name(text: &str) -> &str {
    let text = text.trim_end().trim_end_matches(['"', '\'', '\\']);
    let is_part = |c: char| c.is_alphanumeric() || matches!(c, '_' | '-');
    let begins = text.char_indices().rev().take_while(|(_, c)| is_part(*c)).last();
    begins.and_then(|(at, _)| text.get(at..)).unwrap_or_default()
}

/// Returns the length of the value at the start of `text`, up to its closing quote or to a space
/// outside quotes.
fn value_length(text: &str) -> usize {
    let quoted = text.trim_start_matches('\\').starts_with(['"', '\'']);
    let mut open = None;
    let mut escaped = false;
    for (at, c) in text.char_indices() {
        match (c, open) {
            ('"' | '\'', None) => open = Some((c, escaped)),
            (_, Some(quote)) if quote == (c, escaped) => {
                if quoted {
                    return at + 1;
                }
                open = None;
            }
            (_, None) if c.is_whitespace() => return at,
            _ => {}
        }
        escaped = c == '\\' && !escaped;
    }
    text.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_masked_in_urls_flags_and_assignments() {
        for (text, safe) in [
            ("redis://:hunter2@db:6379/0 refused", "redis://****@db:6379/0 refused"),
            ("redis://u:hun@ter2@db a@b", "redis://****@db a@b"),
            ("\"rediss://u:hunter2@db\"", "\"rediss://****@db\""),
            ("REDIS_PASSWORD=hunter2 REDIS_HOST=db", "REDIS_PASSWORD=**** REDIS_HOST=db"),
            ("password: hunter2, host: db", "password: **** host: db"),
            ("{\"password\": \"hun ter2\", \"host\": 1}", "{\"password\": ****, \"host\": 1}"),
            ("{\\\"secret\\\":\\\"hun ter2\\\",\\\"a\\\"", "{\\\"secret\\\":****,\\\"a\\\""),
            ("password=\"hun\\\" ter2\" on", "password=**** on"),
            ("password=Some(\"hun ter2\") on", "password=**** on"),
            ("Authorization: Bearer hunter2", "Authorization: **** ****"),
            (
                "redis-server --requirepass hunter2 --port 1",
                "redis-server --requirepass **** --port 1",
            ),
            ("CLUSTER_SECRET='hun ter2'", "CLUSTER_SECRET=****"),
            ("?api-key=hunter2", "?api-key=****"),
            ("pw=hunter2", "pw=****"),
            ("password=it's hunter2", "password=****"),
        ] {
            assert_eq!(mask(text), safe, "{text}");
        }
    }

    #[test]
    fn text_without_secrets_is_unchanged() {
        for text in [
            "",
            "lock deploy/prod is held by ci@build7",
            "the queue password-mails is full",
            "http://127.0.0.1:8001/ refused",
            "node=node-lock-1 term=3 leader elected: node-lock-1 leads term 3",
            "passes: 3 author=ann ring = a, b",
            "NOAUTH Authentication required.",
            "password=",
        ] {
            assert_eq!(mask(text), text);
        }
        assert!(!is_secret("path") && !is_secret("author") && !is_secret("queue"));
        assert!(is_secret("REDIS_PASSWORD") && is_secret("x-api-key") && is_secret("Auth"));
    }

    #[test]
    fn masking_is_idempotent() {
        let once = mask("url=redis://a:b@c password=x --token y Bearer z");
        assert_eq!(mask(&once), once);
        assert_eq!(once, "url=redis://****@c password=**** --token **** Bearer ****");
    }
}
