//! `--cors`: the origins whose web pages may use this member.

use http::{HeaderMap, HeaderValue, header};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Origins {
    /// Empty if all origins are allowed.
    allowed: Vec<String>,
}

impl Origins {
    /// An empty list, or one with `*`, allows all origins.
    #[must_use]
    pub fn new(list: Vec<String>) -> Self {
        Self { allowed: if list.iter().any(|origin| origin == "*") { Vec::new() } else { list } }
    }

    /// `Access-Control-Allow-Origin` for a request: `*` if all origins are allowed, as in etcd.
    /// `None` if its origin is not.
    fn allow_origin_header(&self, request_headers: &HeaderMap) -> Option<HeaderValue> {
        if self.allowed.is_empty() {
            return Some(HeaderValue::from_static("*"));
        }
        let origin = request_headers.get(header::ORIGIN)?;
        let is_allowed = self.allowed.iter().any(|known| known.as_bytes() == origin.as_bytes());
        is_allowed.then(|| origin.clone())
    }

    /// The CORS header fields of the response. Empty if the request's origin is not allowed.
    pub fn fields(
        &self,
        request_headers: &HeaderMap,
    ) -> impl Iterator<Item = (http::HeaderName, HeaderValue)> + use<> {
        let origin = self.allow_origin_header(request_headers);
        origin.into_iter().flat_map(|origin| {
            let methods = HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE");
            let headers = HeaderValue::from_static("accept, content-type, authorization");
            [
                (header::ACCESS_CONTROL_ALLOW_METHODS, methods),
                (header::ACCESS_CONTROL_ALLOW_ORIGIN, origin),
                (header::ACCESS_CONTROL_ALLOW_HEADERS, headers),
            ]
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allowed(list: &[&str], origin: Option<&'static str>) -> Option<HeaderValue> {
        let mut headers = HeaderMap::new();
        if let Some(origin) = origin {
            headers.insert(header::ORIGIN, HeaderValue::from_static(origin));
        }
        let origins = Origins::new(list.iter().map(|origin| (*origin).to_owned()).collect());
        let fields: Vec<_> = origins.fields(&headers).collect();
        assert!([0, 3].contains(&fields.len()));
        fields.into_iter().nth(1).map(|(_, value)| value)
    }

    #[test]
    fn allows_the_listed_origins() {
        assert_eq!(allowed(&[], None).unwrap(), "*");
        assert_eq!(allowed(&["http://a:1", "*"], Some("http://b:1")).unwrap(), "*");
        assert_eq!(allowed(&["http://a:1"], Some("http://a:1")).unwrap(), "http://a:1");
        assert_eq!(allowed(&["http://a:1"], Some("http://b:1")), None);
        assert_eq!(allowed(&["http://a:1"], None), None);
    }
}
