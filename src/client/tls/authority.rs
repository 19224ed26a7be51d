//! A certificate authority for tests and local clusters.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer,
    DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, KeyIdMethod, KeyPair,
    KeyUsagePurpose, RevokedCertParams, SerialNumber, SignatureAlgorithm,
};
use thiserror::Error;

const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);
/// Certificates are valid from an hour ago, because other machines' clocks may be slow.
const CLOCK_SKEW: Duration = Duration::from_secs(3600);
/// The years in a certificate have four digits.
const UNIX_TIME_OF_YEAR_10000: Duration = Duration::from_secs(253_402_300_800);

/// A certificate could not be made, for example because of an invalid name.
#[derive(Debug, Error)]
#[error("make a certificate: {0}")]
pub struct AuthorityError(String);

impl From<rcgen::Error> for AuthorityError {
    fn from(error: rcgen::Error) -> Self {
        Self(error.to_string())
    }
}

pub struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    serial: Vec<u8>,
}

/// The contents of a new certificate. By default it is valid for a year, for servers and clients,
/// and has a P-256 key.
#[derive(Clone, Debug)]
pub struct CertificateRequest {
    /// If empty, the subject has no common name.
    pub common_name: String,
    pub hosts: Vec<String>,
    pub not_before: SystemTime,
    pub not_after: SystemTime,
    /// The algorithm of the generated key. RSA is not supported.
    pub algorithm: &'static SignatureAlgorithm,
}

impl CertificateRequest {
    pub fn new(common_name: &str, hosts: &[&str]) -> Self {
        let now = SystemTime::now();
        Self {
            common_name: common_name.to_owned(),
            hosts: hosts.iter().map(|host| (*host).to_owned()).collect(),
            not_before: now - CLOCK_SKEW,
            not_after: now + YEAR,
            algorithm: &rcgen::PKCS_ECDSA_P256_SHA256,
        }
    }

    fn params(&self, serial: &[u8]) -> Result<CertificateParams, AuthorityError> {
        let mut params = CertificateParams::new(self.hosts.clone())?;
        params.serial_number = Some(SerialNumber::from_slice(serial));
        // Remove the default common name of `rcgen`.
        params.distinguished_name = DistinguishedName::new();
        if !self.common_name.is_empty() {
            params.distinguished_name.push(DnType::CommonName, self.common_name.as_str());
        }
        params.not_before = checked_time(self.not_before)?.into();
        params.not_after = checked_time(self.not_after)?.into();
        params.key_usages =
            vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        Ok(params)
    }
}

/// A certificate with its key, both PEM.
#[derive(Clone)]
pub struct Issued {
    /// The certificate alone, without its issuer's.
    pub certificate: String,
    /// The private key, PKCS#8.
    pub key: String,
    pub serial: Vec<u8>,
}

impl Authority {
    /// Creates a self-signed root CA. Fails if the system has no randomness for a key.
    pub fn new(common_name: &str) -> Result<Self, AuthorityError> {
        let serial = random_serial()?;
        let params = Self::ca_params(common_name, &serial)?;
        let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate()?)?;
        Ok(Self { issuer, serial })
    }

    /// An intermediate authority. Chains of certificates that it issues must include its
    /// certificate.
    pub fn intermediate(&self, common_name: &str) -> Result<Self, AuthorityError> {
        let serial = random_serial()?;
        let params = Self::ca_params(common_name, &serial)?;
        let issuer = CertifiedIssuer::signed_by(params, KeyPair::generate()?, &self.issuer)?;
        Ok(Self { issuer, serial })
    }

    /// A CA's certificate is valid for ten years.
    fn ca_params(common_name: &str, serial: &[u8]) -> Result<CertificateParams, AuthorityError> {
        let request = CertificateRequest::new(common_name, &[]);
        let mut params = request.params(serial)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.extended_key_usages = Vec::new();
        params.not_after = checked_time(request.not_after + 9 * YEAR)?.into();
        Ok(params)
    }

    pub fn serial(&self) -> &[u8] {
        &self.serial
    }

    /// The authority's certificate, PEM.
    pub fn certificate(&self) -> String {
        self.issuer.pem()
    }

    /// The authority's private key, PEM.
    pub fn key(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    /// Issues a certificate with a new key.
    ///
    /// # Errors
    /// A host name is invalid, or the kind of the key is not supported.
    pub fn issue(&self, request: &CertificateRequest) -> Result<Issued, AuthorityError> {
        let key = KeyPair::generate_for(request.algorithm)?;
        let serial = random_serial()?;
        let mut params = request.params(&serial)?;
        params.use_authority_key_identifier_extension = true;
        let certificate = params.signed_by(&key, &self.issuer)?;
        Ok(Issued { certificate: certificate.pem(), key: key.serialize_pem(), serial })
    }

    /// Signs a revocation list, PEM, of the certificates with these serial numbers.
    pub fn revoke(&self, serials: &[Vec<u8>]) -> Result<String, AuthorityError> {
        let now = SystemTime::now();
        let revocation_time = checked_time(now)?.into();
        let revoked = serials.iter().map(|serial| RevokedCertParams {
            serial_number: SerialNumber::from(serial.clone()),
            revocation_time,
            reason_code: None,
            invalidity_date: None,
        });
        let list = CertificateRevocationListParams {
            this_update: checked_time(now - CLOCK_SKEW)?.into(),
            next_update: checked_time(now + YEAR)?.into(),
            crl_number: SerialNumber::from(1_u64),
            issuing_distribution_point: None,
            revoked_certs: revoked.collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        Ok(list.signed_by(&self.issuer)?.pem()?)
    }
}

/// A self-signed certificate, for servers whose clients do not verify it.
pub fn self_signed(hosts: &[&str], years: u32) -> Result<Issued, AuthorityError> {
    let mut request = CertificateRequest::new("", hosts);
    request.not_after = SystemTime::now() + years * YEAR;
    let serial = random_serial()?;
    let mut params = request.params(&serial)?;
    params.distinguished_name.push(DnType::OrganizationName, "urd");
    let key = KeyPair::generate_for(request.algorithm)?;
    let certificate = params.self_signed(&key)?;
    Ok(Issued { certificate: certificate.pem(), key: key.serialize_pem(), serial })
}

fn random_serial() -> Result<Vec<u8>, AuthorityError> {
    let mut serial = [0; 16];
    rustix::rand::getrandom(&mut serial, rustix::rand::GetRandomFlags::empty())
        .map_err(|errno| AuthorityError(errno.to_string()))?;
    // Keep the first byte within 1..=127, so that DER neither strips nor adds a leading zero.
    serial[0] = serial[0] & 0x7f | 1;
    Ok(serial.to_vec())
}

/// Checks that a certificate can state `time`. A time before 1970 becomes 1970, and one after the
/// year 9999 fails.
fn checked_time(time: SystemTime) -> Result<SystemTime, AuthorityError> {
    if time >= UNIX_EPOCH + UNIX_TIME_OF_YEAR_10000 {
        return Err(AuthorityError("its validity must end before the year 10000".to_owned()));
    }
    Ok(time.max(UNIX_EPOCH))
}
