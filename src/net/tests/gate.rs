//! Clients of a member that does not serve yet.

use super::*;
use crate::ClientGate;

async fn send_and_half_close(server: &Server, request: &str) -> TcpStream {
    let mut raw = server.raw().await;
    write(&mut raw, request.as_bytes()).await;
    raw.close().await.unwrap();
    raw
}

#[test]
fn a_half_closed_get_waits_and_an_abandoned_write_never_runs() {
    with_server(Options::default(), async |server| {
        server.connections.set_gate(ClientGate::Holding);
        let mut get = send_and_half_close(&server, "GET /version HTTP/1.0\r\n\r\n").await;
        for length in [1, 1 << 20] {
            let body = "x".repeat(length);
            let put = format!("POST /v3/kv/put HTTP/1.1\r\ncontent-length: {length}\r\n\r\n{body}");
            assert_eq!(read_all(&mut send_and_half_close(&server, &put).await).await, b"");
        }
        assert_eq!(server.connections.statistics().http_requests.get(), 0);
        server.connections.set_gate(ClientGate::Open);
        assert!(read_all(&mut get).await.ends_with(b"GET /version 0\n"));
        assert_eq!(server.connections.statistics().http_requests.get(), 1);
    });
}

#[test]
fn a_probe_does_not_release_a_call_on_its_connection() {
    with_server(Options::default(), async |server| {
        server.connections.set_gate(ClientGate::Holding);
        let probe = || Request::get("http://urd/livez").body(()).unwrap();
        let send = server.client().await.send;
        let put = Request::post("http://urd/etcdserverpb.KV/Put");
        let put = put.header("content-type", "application/grpc").body(()).unwrap();
        let (response, mut body) = send.clone().send_request(put, false).unwrap();
        body.send_data(Bytes::from_static(&[0; 5]), true).unwrap();
        let _shared_probe = send.clone().send_request(probe(), true).unwrap();

        let mut other = server.client().await;
        let (lone_probe, _) = other.send.send_request(probe(), true).unwrap();
        assert_eq!(lone_probe.await.unwrap().status(), 200);
        assert_eq!(server.toy.taken.get(), 0);
        server.connections.set_gate(ClientGate::Open);
        response.await.unwrap();
        assert_eq!(server.toy.taken.get(), 1);
    });
}
