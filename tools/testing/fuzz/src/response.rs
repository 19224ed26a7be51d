//! Responses to the HTTP/1.1 client.

use futures_lite::future::block_on;
use futures_lite::io::BufReader;
use urd_client::http1::HttpAnswer;

use super::outcome::FuzzOutcome;
use super::target::FuzzTarget;

const BODY_BYTES_MAX: usize = 100;

pub(super) struct ResponseTarget;

impl FuzzTarget for ResponseTarget {
    fn name(&self) -> &'static str {
        "response"
    }

    fn about(&self) -> &'static str {
        "an HTTP/1.1 response of a member or of an object store"
    }

    fn seeds(&self) -> Vec<Vec<u8>> {
        let seeds = [
            "HTTP/1.1 206 Partial Content\r\nETag: \"a\"\r\nContent-Length: 3\r\n\r\nabc",
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2;a\r\nab\r\n1\r\nc\r\n0\r\nA: b\r\n\r\n",
            "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 204 No Content\r\n\r\n",
            "HTTP/1.0 503 Service Unavailable\r\n\r\nlater",
        ];
        seeds.map(Vec::from).into()
    }

    fn bytes_max(&self) -> usize {
        512
    }

    fn run(&self, input: &[u8]) -> FuzzOutcome {
        let read = |piece| {
            block_on(HttpAnswer::read(&mut BufReader::with_capacity(piece, input), BODY_BYTES_MAX))
        };
        let whole = read(input.len());
        let bytewise = read(1);
        assert_eq!(whole.as_ref().ok(), bytewise.as_ref().ok());
        let mut outcome = FuzzOutcome::default();
        outcome.result("read", &whole);
        if let Ok(answer) = whole {
            assert!(answer.body.len() <= BODY_BYTES_MAX);
            outcome.count("body", answer.body.len());
            outcome.count("tag", answer.header("etag").map_or(0, str::len));
        }
        outcome
    }
}
