//! The fields in the query and the form body of a request, as Go's `ParseForm` reads them.
//!
//! Of several fields with the same name the first one counts, and those of the body come before
//! those of the query. Clients see Go's error texts.

use bytes::Bytes;
use http::{Method, Request, header};
use memchr::memchr_iter;
use urd_base::limits;
use urd_base::url::unescape;

#[derive(Debug, Default)]
pub(super) struct Form(Vec<(Vec<u8>, Vec<u8>)>);

impl Form {
    /// Reads the fields of the body and the query. Any malformed field is an error, even an unused
    /// one.
    pub(super) fn read(request: &Request<Bytes>) -> Result<Self, String> {
        let mut form = Self::default();
        if [Method::PUT, Method::POST, Method::PATCH].contains(request.method())
            && let Some(content_type) = request.headers().get(header::CONTENT_TYPE)
            && media_type(&String::from_utf8_lossy(content_type.as_bytes()))?
                == "application/x-www-form-urlencoded"
        {
            form.read_fields(request.body())?;
        }
        form.read_fields(request.uri().query().unwrap_or_default().as_bytes())?;
        Ok(form)
    }

    fn read_fields(&mut self, text: &[u8]) -> Result<(), String> {
        if memchr_iter(b'&', text).count() >= limits::TEXT_REQUEST_ITEMS_MAX {
            let max = limits::TEXT_REQUEST_ITEMS_MAX;
            return Err(format!("the form has more than {max} fields"));
        }
        let mut begin = 0;
        for end in memchr_iter(b'&', text).chain([text.len()]) {
            if end > begin {
                self.read_field(&text[begin..end])?;
            }
            begin = end + 1;
        }
        Ok(())
    }

    /// Adds one `name=value` of a form, unescaped, with `+` as a space. As in Go, a semicolon is an
    /// error.
    fn read_field(&mut self, field: &[u8]) -> Result<(), String> {
        if field.contains(&b';') {
            return Err("invalid semicolon separator in query".to_owned());
        }
        let mut halves = field.splitn(2, |byte| *byte == b'=');
        let name = unescape(halves.next().unwrap_or_default(), b' ')?;
        let value = unescape(halves.next().unwrap_or_default(), b' ')?;
        self.0.push((name, value));
        Ok(())
    }

    pub(super) fn get(&self, name: &str) -> Option<&[u8]> {
        let found = self.0.iter().find(|(known, _)| known == name.as_bytes());
        found.map(|(_, value)| value.as_slice())
    }
}

/// The type in a `Content-Type`, in lower case. An invalid header gets the error text of Go's
/// `mime` package.
pub(super) fn media_type(header: &str) -> Result<String, String> {
    let (media_type, parameters) = header.split_once(';').unwrap_or((header, ""));
    let media_type = media_type.trim().to_ascii_lowercase();
    if header.is_empty() {
        return Ok(media_type);
    }
    let validity = check_type(&media_type).and_then(|()| check_parameters(parameters));
    validity.map(|()| media_type).map_err(|text| format!("mime: {text}"))
}

/// Checks the syntax of a media type such as `text/plain`; the subtype is optional. Errors have the
/// texts of Go's `mime` package.
fn check_type(media_type: &str) -> Result<(), &'static str> {
    if !media_type.starts_with(is_token_char) {
        return Err("no media type");
    }
    let rest = media_type.trim_start_matches(is_token_char);
    if rest.is_empty() {
        return Ok(());
    }
    let subtype = rest.strip_prefix('/').ok_or("expected slash after first token")?;
    if !subtype.starts_with(is_token_char) {
        return Err("expected token after slash");
    }
    if subtype.chars().all(is_token_char) {
        Ok(())
    } else {
        Err("unexpected content after media subtype")
    }
}

/// Checks a media type's parameters, such as `name=value; name="value"`. An empty text is valid.
fn check_parameters(parameters: &str) -> Result<(), &'static str> {
    const INVALID: &str = "invalid media parameter";
    let mut rest = parameters.trim();
    while !rest.is_empty() {
        let (name, value) = rest.split_once('=').ok_or(INVALID)?;
        let value = value.trim_start();
        if name.trim().is_empty() || !name.trim().chars().all(is_token_char) {
            return Err(INVALID);
        }
        let after_value = match value.strip_prefix('"') {
            Some(quoted) => after_closing_quote(quoted).ok_or(INVALID)?,
            None if value.starts_with(is_token_char) => value.trim_start_matches(is_token_char),
            None => return Err(INVALID),
        };
        rest = match after_value.trim_start().strip_prefix(';') {
            Some(next) => next.trim_start(),
            None if after_value.trim().is_empty() => "",
            None => return Err(INVALID),
        };
    }
    Ok(())
}

/// The text after the first `"` that no backslash escapes. `None` if there is no such quote.
fn after_closing_quote(text: &str) -> Option<&str> {
    let mut characters = text.chars();
    loop {
        match characters.next()? {
            '"' => return Some(characters.as_str()),
            '\\' => _ = characters.next(),
            _ => {}
        }
    }
}

/// Whether a character may be part of a token in a media type: printable ASCII other than a
/// separator.
fn is_token_char(character: char) -> bool {
    character.is_ascii_graphic() && !"()<>@,;:\\\"/[]?=".contains(character)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(method: Method, query: &str, kind: &str, body: &str) -> Result<Form, String> {
        let request = Request::builder()
            .method(method)
            .uri(format!("/v2/keys/a?{query}"))
            .header(header::CONTENT_TYPE, kind)
            .body(Bytes::copy_from_slice(body.as_bytes()))
            .unwrap();
        Form::read(&request)
    }

    const FORM: &str = "application/x-www-form-urlencoded";

    #[test]
    fn body_fields_come_before_the_query() {
        let form = read(Method::PUT, "a=1&b=2&b=3&c", FORM, "a=x+y%2B&&d=%ff").unwrap();
        assert_eq!(form.get("a"), Some(&b"x y+"[..]));
        assert_eq!(form.get("b"), Some(&b"2"[..]));
        assert_eq!(form.get("c"), Some(&b""[..]));
        assert_eq!(form.get("d"), Some(&b"\xff"[..]));
        assert_eq!(form.get("e"), None);
    }

    #[test]
    fn ignores_the_bodies_of_other_requests() {
        for (method, kind) in [(Method::GET, FORM), (Method::DELETE, FORM), (Method::PUT, "a/b")] {
            let form = read(method, "a=1", kind, "a=2&b=%zz").unwrap();
            assert_eq!(form.get("a"), Some(&b"1"[..]));
        }
        let form = read(Method::PUT, "", "Application/X-WWW-Form-Urlencoded; a=b", "a=2").unwrap();
        assert_eq!(form.get("a"), Some(&b"2"[..]));
    }

    #[test]
    fn errors_are_those_of_go() {
        let semicolon = "invalid semicolon separator in query";
        for (query, kind, body, error) in [
            ("a=%zz", FORM, "", r#"invalid URL escape "%zz""#),
            ("a=x%z", FORM, "", r#"invalid URL escape "%z""#),
            ("a%=x", FORM, "", r#"invalid URL escape "%""#),
            ("a=1;b=2&c=%", FORM, "", semicolon),
            ("a=%x1", FORM, "a;b", semicolon),
            ("", "application/x-www-form-urlencoded; charset", "", "mime: invalid media parameter"),
            ("", "a/b;;", "", "mime: invalid media parameter"),
            ("", "bogus/", "", "mime: expected token after slash"),
            ("", "a b", "", "mime: expected slash after first token"),
            ("", "a/b c", "", "mime: unexpected content after media subtype"),
            ("", "/", "", "mime: no media type"),
        ] {
            assert_eq!(read(Method::POST, query, kind, body).unwrap_err(), error, "{query} {kind}");
        }
        for kind in ["", "a", "a/b;", "a/b; c=d", "a/b; c=\"d e\" ; f=g"] {
            assert!(read(Method::POST, "", kind, "").is_ok(), "{kind}");
        }
    }

    #[test]
    fn a_quoted_parameter_may_have_escapes() {
        assert_eq!(check_parameters(r#"a="x\"y"; b="z\\""#), Ok(()));
        assert!(check_parameters(r#"a="x\""#).is_err());
    }
}
