//! The client against servers on 127.0.0.1 that send prepared responses.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::mpsc::{self, Receiver};
use std::time::Instant;
use std::{fs, thread};

use super::*;

const KEYS: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", "key"), ("AWS_SECRET_ACCESS_KEY", "secret")];
const DATE: &str = "Date: Sun, 06 Nov 1994 08:49:00 GMT\r\n";
/// The MD5 of no bytes, and the ETag of an object that has this one part.
const PART_TAG: &str = "\"d41d8cd98f00b204e9800998ecf8427e\"";
const JOINED_TAG: &str = "&quot;59adb24ef3cdbe0297f05b395827453f-1&#34;";

/// A server that sends one response for each request, and then ends.
struct Mock {
    url: String,
    /// The first line and the body of each request.
    requests: Receiver<String>,
}

impl Mock {
    fn start(responses: Vec<String>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let (sender, requests) = mpsc::channel();
        thread::spawn(move || {
            for response in responses {
                let mut stream = BufReader::new(listener.accept().unwrap().0);
                let lines = stream.by_ref().lines().map(Result::unwrap);
                let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
                let length = head.iter().find_map(|line| line.strip_prefix("Content-Length: "));
                let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
                stream.read_exact(&mut body).unwrap();
                sender.send(format!("{} {}", head[0], String::from_utf8_lossy(&body))).ok();
                stream.get_mut().write_all(response.as_bytes()).unwrap();
            }
        });
        Self { url, requests }
    }

    fn client(&self, variables: &[(&str, &str)]) -> BucketClient {
        let address = BucketAddress::parse(&format!("s3://b/p q?endpoint={}", self.url)).unwrap();
        let owned = variables.iter().map(|(name, value)| (name.to_string(), value.to_string()));
        BucketClient::with_variables(&address, &Variables(owned.collect())).unwrap()
    }

    fn requests(&self) -> Vec<String> {
        self.requests.try_iter().collect()
    }
}

fn response(status: u16, headers: &str, body: &str) -> String {
    let length = body.len();
    format!(
        "HTTP/1.1 {status} X\r\n{headers}Connection: close\r\nContent-Length: {length}\r\n\r\n{body}"
    )
}

fn ok(body: &str) -> String {
    response(200, "", body)
}

fn stored() -> String {
    response(200, "ETag: \"1\"\r\n", "")
}

fn refusal(status: u16, headers: &str, code: &str) -> String {
    response(status, headers, &format!("<Error xmlns='any'><Code>{code}</Code></Error>"))
}

/// A listing of the object `a` with one byte.
fn listing(tag: &str) -> String {
    ok(&format!(
        "<ListBucketResult><Contents><Key>p q/a</Key><Size>1</Size><ETag>{tag}</ETag></Contents></ListBucketResult>"
    ))
}

/// STS' response with the key `key`, which lasts `seconds` by the server's clock.
fn session(key: &str, seconds: u8) -> String {
    let body = format!(
        "<AssumeRoleWithWebIdentityResponse xmlns='sts'><AssumeRoleWithWebIdentityResult><Credentials>
         <AccessKeyId>{key}</AccessKeyId><SecretAccessKey>s</SecretAccessKey><SessionToken>of-{key}</SessionToken>
         <Expiration>1994-11-06T08:49:{seconds:02}Z</Expiration>
         </Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>"
    );
    response(200, DATE, &body)
}

#[test]
fn a_listing_may_have_any_namespace() {
    let pages = [
        "\n<?xml version='1.0'?><ListBucketResult xmlns='http://doc.s3.amazonaws.com/2006-03-01'><IsTruncated>true</IsTruncated>
         <NextContinuationToken>x&amp;y</NextContinuationToken><Contents><Key>p q/a&lt;</Key><Size> 1 </Size><Owner/></Contents>
         </ListBucketResult>",
        "<s3:ListBucketResult xmlns:s3='other'><s3:NextContinuationToken>z</s3:NextContinuationToken><!-- remark -->
         <s3:Contents><s3:Key><![CDATA[p q/b]]></s3:Key><s3:Size>2</s3:Size></s3:Contents></s3:ListBucketResult>",
        "\u{feff}<ListBucketResult><EncodingType>url</EncodingType><IsTruncated>false</IsTruncated>
         <Contents><Key>p+q%2Fc%2B</Key><Size>3</Size></Contents></ListBucketResult>",
    ];
    let s3 = Mock::start(pages.map(ok).to_vec());
    let listed = s3.client(&KEYS).list("", None).unwrap();
    let listed: Vec<_> = listed.into_iter().map(|object| (object.name, object.bytes)).collect();
    assert_eq!(listed, [("a<".to_owned(), 1), ("b".to_owned(), 2), ("c+".to_owned(), 3)]);
    assert!(s3.requests()[1].contains("continuation-token=x%26y"));
}

#[test]
fn a_listing_may_have_folders_between_its_objects() {
    let s3 = Mock::start(vec![ok("<ListBucketResult>
         <Contents><Key>p q/a </Key><Size/><ETag>&#34;1&quot;</ETag></Contents>
         <CommonPrefixes><Prefix>p q/b/</Prefix></CommonPrefixes>
         <Contents><Owner><ID>1</ID></Owner><StorageClass>GLACIER</StorageClass><Key>p q/c</Key></Contents>
         <NextContinuationToken/></ListBucketResult>")]);
    let listed = s3.client(&KEYS).list("", None).unwrap();
    let listed: Vec<_> =
        listed.iter().map(|it| (it.name.as_str(), it.etag.as_deref(), it.is_cold)).collect();
    assert_eq!(listed, [("a ", Some("\"1\""), false), ("c", None, true)]);
}

#[test]
fn no_part_of_a_listing_is_a_listing() {
    let whole = "<ListBucketResult><Name>b</Name><Contents><Key>a</Key></Contents>\
                 <IsTruncated>false</IsTruncated><Owner><ID>1</ID></Owner></ListBucketResult>";
    for end in 0..=whole.len() {
        let parsed = super::xml::parse::<super::ListResponse>(&whole.as_bytes()[..end]);
        assert_eq!(parsed.is_ok(), end == whole.len(), "{}", &whole[..end]);
    }
}

#[test]
fn an_error_may_have_an_unescaped_message() {
    let body = "<Error><Code>AccessDenied</Code><Message>GET /?a=1&b=2</Message></Error>";
    let s3 = Mock::start(vec![response(403, "", body)]);
    let error = s3.client(&KEYS).delete("a").unwrap_err().to_string();
    assert!(error.ends_with("AccessDenied GET /?a=1&b=2"), "{error}");
}

#[test]
fn an_incomplete_listing_is_not_an_empty_bucket() {
    let s3 = Mock::start(vec![
        ok("<html>Log in</html>"),
        ok("<ListBucketResult><Name>b</Name>"),
        ok("<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>"),
        ok(""),
    ]);
    let error = s3.client(&KEYS).list("", None).unwrap_err().to_string();
    assert!(error.ends_with("it has no complete XML document"), "{error}");
}

#[test]
fn a_put_counts_when_the_server_confirms_the_object() {
    let put = |responses| Mock::start(responses).client(&KEYS).put("a", b"1");
    put(vec![stored()]).unwrap();
    put(vec![refusal(200, "ETag: \"1\"\r\n", "InternalError"), stored()]).unwrap();
    put(vec![ok(""), listing("")]).unwrap();
    for unconfirmed in
        [ok(""), response(200, "ETag: x\r\n", "<html/>"), response(202, "ETag: x\r\n", "")]
    {
        let error = put(vec![unconfirmed, ok("<ListBucketResult/>")]).unwrap_err().to_string();
        assert!(error.ends_with("the bucket lacks it"), "{error}");
    }
}

#[test]
fn a_completion_counts_when_the_server_confirms_the_object() {
    let finish = |responses| {
        Mock::start(responses).client(&KEYS).complete_multipart("a", "id", &[PART_TAG.to_owned()])
    };
    let whole = " <CompleteMultipartUploadResult><ETag>1</ETag></CompleteMultipartUploadResult>";
    finish(vec![refusal(200, "", "InternalError"), ok(whole)]).unwrap();
    finish(vec![ok(&whole.replace("Result", "Response").replace("ETag", "Key"))]).unwrap();
    let unconfirmed =
        ["<?xml version='1.0'?>\n  ", "", &whole[..40], "<CompleteMultipartUploadResult/>"];
    finish([&unconfirmed.map(ok)[..], &[listing("older")]].concat()).unwrap_err();
    // The first attempt has worked, but its response was cut short.
    finish(vec![ok(&whole[..40]), refusal(404, "", "NoSuchUpload"), listing(JOINED_TAG)]).unwrap();
}

#[test]
fn a_retry_waits_as_long_as_the_server_asks() {
    let as_date = format!("{DATE}Retry-After: Sun, 06 Nov 1994 08:49:01 GMT\r\n");
    for headers in ["Retry-After: 1\r\n", &as_date] {
        let s3 = Mock::start(vec![refusal(503, headers, "SlowDown"), stored()]);
        let begun = Instant::now();
        s3.client(&KEYS).put("a", b"1").unwrap();
        assert!(begun.elapsed() >= Duration::from_secs(1), "{headers}");
    }
    let s3 = Mock::start(vec![refusal(429, "Retry-After: 99999999999\r\n", "SlowDown"), stored()]);
    let client = s3.client(&KEYS);
    for _ in 0..2 {
        let error = client.put("a", b"1").unwrap_err().to_string();
        assert!(error.contains("SlowDown") && error.contains("asks to wait"), "{error}");
    }
    assert_eq!(s3.requests().len(), 1);
}

#[test]
fn a_refusal_of_the_path_style_names_the_other_one() {
    let s3 = Mock::start(vec![refusal(403, "", "SecondLevelDomainForbidden")]);
    assert!(s3.client(&KEYS).list("", None).unwrap_err().to_string().contains("style=virtual"));
}

fn client_of_pod(s3: &Mock, sts: &Mock, token: &tempfile::NamedTempFile) -> BucketClient {
    s3.client(&[
        ("AWS_ROLE_ARN", "arn:r"),
        ("AWS_WEB_IDENTITY_TOKEN_FILE", token.path().to_str().unwrap()),
        ("AWS_ENDPOINT_URL_STS", &sts.url),
    ])
}

#[test]
fn keys_of_a_web_identity_are_renewed_before_they_expire() {
    let sts = Mock::start(vec![session("one", 2), session("two", 59), session("three", 59)]);
    let s3 =
        Mock::start(vec![stored(), stored(), stored(), refusal(400, "", "ExpiredToken"), stored()]);
    let token = tempfile::NamedTempFile::new().unwrap();
    let client = client_of_pod(&s3, &sts, &token);
    fs::write(&token, "first\n").unwrap();
    client.put("a", b"1").unwrap();
    fs::write(&token, "second").unwrap();
    thread::sleep(Duration::from_secs(1));
    for _ in 0..3 {
        client.put("a", b"1").unwrap();
    }
    for (request, key) in s3.requests().iter().zip(["one", "two", "two", "two", "three"]) {
        assert!(request.contains(&format!("X-Amz-Credential={key}%2F")), "{request}");
        assert!(request.contains(&format!("X-Amz-Security-Token=of-{key}")), "{request}");
    }
    let form = "POST / HTTP/1.1 Action=AssumeRoleWithWebIdentity&Version=2011-06-15&RoleArn=arn%3Ar&RoleSessionName=urd";
    let expected = ["first", "second", "second"].map(|it| format!("{form}&WebIdentityToken={it}"));
    assert_eq!(sts.requests(), expected);
}

#[test]
fn keys_stay_in_use_while_sts_fails() {
    let sts = Mock::start(vec![session("one", 10), refusal(500, "", "InternalFailure")]);
    let s3 = Mock::start(vec![stored(), stored()]);
    let token = tempfile::NamedTempFile::new().unwrap();
    fs::write(&token, "token").unwrap();
    let client = client_of_pod(&s3, &sts, &token);
    client.put("a", b"1").unwrap();
    thread::sleep(Duration::from_secs(5));
    client.put("a", b"1").unwrap();
    assert_eq!(sts.requests().len(), 2);
}

#[test]
fn a_refused_web_identity_is_explained_without_its_token() {
    let body = "<ErrorResponse><Error><Code>AccessDenied</Code><Message>not for never-in-a-log</Message></Error></ErrorResponse>";
    let sts = Mock::start(vec![response(403, "", body)]);
    let token = tempfile::NamedTempFile::new().unwrap();
    let client = client_of_pod(&Mock::start(Vec::new()), &sts, &token);
    let error = || client.list("", None).unwrap_err().to_string();
    assert!(error().contains("read AWS_WEB_IDENTITY_TOKEN_FILE"));
    fs::write(&token, "never-in-a-log").unwrap();
    let error = error();
    assert!(
        error.contains("assume the role arn:r") && error.ends_with("AccessDenied not for "),
        "{error}"
    );
}
