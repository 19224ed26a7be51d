//! Finds a user or a password in a URL. Urd never sends them, but it logs and publishes URLs, so
//! every setting refuses them.
//!
//! This works on raw text instead of a parsed [`Url`](urd_base::url::Url), for two reasons. A password
//! with `/`, `,` or `#` makes its URL invalid, and the parser's error would quote it. And member
//! URLs that etcd has stored must remain readable.

use std::ops::Range;

/// The reason for a refusal. It must not be followed by the value.
pub const REFUSAL: &str = "a URL must not contain a user or a password: remove the part before @";

/// Whether any URL in `text` has credentials.
#[must_use]
pub fn are_in(text: &str) -> bool {
    find(text).is_some()
}

/// Like [`are_in`] for comma-separated endpoints, which may lack a scheme.
#[must_use]
pub fn are_in_endpoints(list: &str) -> bool {
    list.split(',').any(|endpoint| {
        let scheme = endpoint.split(':').next().unwrap_or_default();
        endpoint.contains('@') && !is_unix(scheme.trim())
    })
}

/// Replaces the credentials in `text`, and everything between those of different URLs.
#[must_use]
pub fn hide(text: &str) -> String {
    let mut shown = text.to_owned();
    if let Some(range) = find(text) {
        shown.replace_range(range, "***");
    }
    shown
}

fn find(text: &str) -> Option<Range<usize>> {
    let begin = text.match_indices('@').find_map(|(at, _)| {
        let (before, login) = text[..at].rsplit_once("://")?;
        let scheme = before.rsplit(|it: char| !it.is_ascii_alphanumeric()).next()?;
        // `s3://bucket/a@b` is a path, whereas `s3://key:a/b@bucket` has a secret with a slash.
        let is_path = login.split_once('/').is_some_and(|(host, _)| !host.contains(':'));
        let is_name = login.contains(',') && is_rest_of_member_name(&text[at..]);
        (!is_path && !is_name && !is_unix(scheme)).then_some(at - login.len())
    })?;
    Some(begin..text.rfind('@')?)
}

/// In `a=http://a:1,etcd@b=http://b:1`, the `@` belongs to the name of the second member.
fn is_rest_of_member_name(text: &str) -> bool {
    text.split_once('=').is_some_and(|(name, _)| !name.contains([',', '/', '?']))
}

/// The name of a Unix socket may contain `@`.
fn is_unix(scheme: &str) -> bool {
    ["unix", "unixs"].iter().any(|it| it.eq_ignore_ascii_case(scheme))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_part_of_a_password_is_shown() {
        for (text, shown) in [
            ("http://root:pw@a:1", "http://***@a:1"),
            ("https://token@a:1", "https://***@a:1"),
            ("m=http://a:1,n=HTTP://u:p/w,#@?@b:1", "m=http://a:1,n=HTTP://***@b:1"),
            ("http://u:p@a:1,http://u:p@b:1", "http://***@b:1"),
            ("m=http://u:p,w@a:1,n=http://b:1", "m=http://***@a:1,n=http://b:1"),
            ("m=http://u:p,w@x=y@a:1", "m=http://***@a:1"),
            ("e@a=http://a:1,e@b=http://u:p@b:1", "e@a=http://a:1,e@b=http://***@b:1"),
            ("s3://key:a/b@bucket/x", "s3://***@bucket/x"),
            ("s3://b/x@y?endpoint=http://u:p@a", "s3://b/x@y?endpoint=http://***@a"),
        ] {
            assert_eq!(hide(text), shown);
        }
    }

    #[test]
    fn names_and_paths_may_contain_an_at_sign() {
        for text in
            ["e@a=http://a:1,e@b=http://b:1", "/srv/a@b", "s3://b/a@b", "http://a:1,unix://a@b:1"]
        {
            assert!(!are_in(text), "{text}");
        }
        assert!(!are_in_endpoints("a:1,unix:/run/user@1/s, unixs://@s"));
        assert!(are_in_endpoints("a:1,u:p@b:1") && are_in_endpoints("unixadmin:p,w@b:1"));
    }
}
