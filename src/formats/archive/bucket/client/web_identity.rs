//! Temporary keys from STS' `AssumeRoleWithWebIdentity`, for the token that Kubernetes gives a pod.
//!
//! The keys are renewed when half of their life has passed. If that fails, they stay in use until
//! they expire.

use std::time::{Duration, Instant};

use chrono::DateTime;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use rusty_s3::Credentials;
use urd_archive_settings::{Variables, endpoint_of_aws};
use urd_base::files::read_text;
use urd_base::mutex::Mutex;
use urd_client::http1::{HttpAnswer, HttpCause};

use super::retry::FailedAttempt;
use super::server::{BucketServer, server_time};
use super::xml::{self, AssumeRoleResponse};

/// The longest life of STS' keys. Keys that claim a longer one are renewed as if they had this one.
const KEY_LIFETIME_MAX: Duration = Duration::from_secs(12 * 3600);
/// The error codes of STS after which a retry may succeed, although the status is 400.
const TRANSIENT_CODES: [&str; 3] = ["IDPCommunicationError", "InvalidIdentityToken", "Throttling"];
/// So many characters of a token are enough to recognize it in a server's error text.
const TOKEN_PREFIX_CHARS: usize = 16;

pub(super) struct WebIdentity {
    role: String,
    session_name: String,
    /// The file is read for each renewal, because Kubernetes replaces the token.
    token_file: String,
    url: String,
    server: BucketServer,
    session: Mutex<Option<Session>>,
}

struct Session {
    keys: Credentials,
    renew_at: Instant,
    expires_at: Instant,
}

impl WebIdentity {
    /// `None` unless `variables` name a role and a token file.
    pub(super) fn of(variables: &Variables, region: &str) -> Result<Option<Self>, HttpCause> {
        let Some(role) = variables.get("AWS_ROLE_ARN") else { return Ok(None) };
        let Some(token_file) = variables.get("AWS_WEB_IDENTITY_TOKEN_FILE") else {
            return Ok(None);
        };
        let given_url = variables.first(&["AWS_ENDPOINT_URL_STS", "AWS_ENDPOINT_URL"]);
        let url = given_url.map_or_else(|| endpoint_of_aws("sts", region), str::to_owned);
        let server = BucketServer::at(&url, variables)
            .map_err(|cause| format!("the endpoint of STS (AWS_ENDPOINT_URL_STS): {cause}"))?;
        Ok(Some(Self {
            role: role.trim().to_owned(),
            session_name: variables.get("AWS_ROLE_SESSION_NAME").unwrap_or("urd").to_owned(),
            token_file: token_file.to_owned(),
            url,
            server,
            session: Mutex::default(),
        }))
    }

    /// Keys that have not expired. Blocks while it renews them.
    pub(super) fn keys(&self) -> Result<Credentials, FailedAttempt> {
        let mut cached_session = self.session.lock();
        if let Some(session) = &*cached_session
            && Instant::now() < session.renew_at
        {
            return Ok(session.keys.clone());
        }
        let failure = match self.assume_role() {
            Ok(session) => return Ok(cached_session.insert(session).keys.clone()),
            Err(failure) => failure,
        };
        let now = Instant::now();
        let Some(session) = cached_session.as_mut().filter(|session| now < session.expires_at)
        else {
            return Err(failure);
        };
        let remaining_life = session.expires_at - now;
        // The old keys still work. Try again after an eighth of their remaining life, and not with
        // every request.
        session.renew_at = now + remaining_life / 8;
        tracing::warn!(
            error = failure.reason,
            seconds_left = remaining_life.as_secs(),
            "cannot renew the keys for the bucket"
        );
        Ok(session.keys.clone())
    }

    /// Drops the cached keys, so that the next request fetches new ones.
    pub(super) fn discard(&self) {
        *self.session.lock() = None;
    }

    fn assume_role(&self) -> Result<Session, FailedAttempt> {
        let token = self.read_token()?;
        let fields = [
            ("RoleArn", &self.role),
            ("RoleSessionName", &self.session_name),
            ("WebIdentityToken", &token),
        ];
        let mut form = "Action=AssumeRoleWithWebIdentity&Version=2011-06-15".to_owned();
        for (name, value) in fields {
            form += &format!("&{name}={}", utf8_percent_encode(value, NON_ALPHANUMERIC));
        }
        let header = ("content-type", "application/x-www-form-urlencoded".to_owned());
        let asked_at = Instant::now();
        let answer = self.server.send("POST", &self.url, Some(header), form.into())?;
        if let Some(mut refusal) = self.server.refusal(&answer) {
            let reason = cut_before_token(&refusal.reason, &token);
            refusal.reason = format!("assume the role {}: {reason}", self.role);
            refusal.is_transient |= TRANSIENT_CODES.contains(&refusal.code.as_str());
            return Err(refusal);
        }
        read_session(&answer, asked_at)
            .map_err(|what| FailedAttempt::transient(self.server.invalid_response(&what)))
    }

    fn read_token(&self) -> Result<String, FailedAttempt> {
        let reason = match read_text(&self.token_file) {
            Ok(text) if text.trim().is_empty() => "it is empty".to_owned(),
            Ok(text) => return Ok(text.trim().to_owned()),
            Err(error) => error.to_string(),
        };
        let path = &self.token_file;
        Err(FailedAttempt::permanent(format!("read AWS_WEB_IDENTITY_TOKEN_FILE {path}: {reason}")))
    }
}

/// The part of a server's error text before it quotes the token, which must not be logged.
fn cut_before_token<'a>(text: &'a str, token: &str) -> &'a str {
    let prefix: String = token.chars().take(TOKEN_PREFIX_CHARS).collect();
    text.split_once(&prefix).map_or(text, |(before, _)| before)
}

/// The keys' lifetime is measured by the server's clock, and counts from `asked_at`, when the
/// request was sent.
fn read_session(answer: &HttpAnswer, asked_at: Instant) -> Result<Session, String> {
    let given = xml::parse::<AssumeRoleResponse>(&answer.body)?.result.credentials;
    let keys = Credentials::new_with_token(
        given.access_key_id.value().ok_or("it has no AccessKeyId")?,
        given.secret_access_key.value().ok_or("it has no SecretAccessKey")?,
        given.session_token.value().ok_or("it has no SessionToken")?,
    );
    let expiration = DateTime::parse_from_rfc3339(given.expiration.value().unwrap_or_default());
    let expiration = expiration.or(Err("its Expiration is not a time"))?.to_utc();
    let lifetime =
        (expiration - server_time(answer)).to_std().unwrap_or_default().min(KEY_LIFETIME_MAX);
    Ok(Session { keys, renew_at: asked_at + lifetime / 2, expires_at: asked_at + lifetime })
}
