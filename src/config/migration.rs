//! The flags of a migration from a running etcd.

use urd_base::url::Url;
use urd_settings::source::SourceCluster;
use urd_settings::values;

use super::failure::{ConfigFailure, invalid};
use super::settings::FlagValues;
use super::{client_tls, login};

const MIGRATE_FROM_FLAG: &str = "migrate-from";
const USER_FLAG: &str = "migrate-from-user";
const PASSWORD_FLAG: &str = "migrate-from-password";
const PASSWORD_FILE_FLAG: &str = "migrate-from-password-file";
const CA_FLAG: &str = "migrate-from-cacert";
const CERT_FLAG: &str = "migrate-from-cert";
const KEY_FLAG: &str = "migrate-from-key";
const LOGIN_FLAGS: login::LoginFlagNames = login::LoginFlagNames {
    user: USER_FLAG,
    password: PASSWORD_FLAG,
    password_file: PASSWORD_FILE_FLAG,
};

/// Returns the etcd to migrate from, or `None` without `--migrate-from`.
pub(super) fn build(
    settings: &FlagValues,
    own_client_urls: &[Url],
    warnings: &mut Vec<String>,
) -> Result<Option<SourceCluster>, ConfigFailure> {
    LOGIN_FLAGS.refuse_password_on_command_line(settings)?;
    let endpoints = settings.read(MIGRATE_FROM_FLAG, values::urls)?;
    if endpoints.is_empty() {
        settings.warn_no_effect_without(
            &[USER_FLAG, PASSWORD_FLAG, PASSWORD_FILE_FLAG, CA_FLAG, CERT_FLAG, KEY_FLAG],
            MIGRATE_FROM_FLAG,
            warnings,
        );
        return Ok(None);
    }
    if let Some(url) = endpoints
        .iter()
        .find(|url| own_client_urls.iter().any(|own| own.normalized() == url.normalized()))
    {
        return invalid(format!(
            "--{MIGRATE_FROM_FLAG} has {url}, which is an address of this member: set it to the client URLs of \
             the etcd to migrate from"
        ));
    }
    let tls = client_tls::read(settings, [CERT_FLAG, KEY_FLAG, CA_FLAG])?;
    Ok(Some(SourceCluster {
        endpoints,
        tls,
        login: LOGIN_FLAGS.read(settings)?,
        ca_flag: "--migrate-from-cacert",
    }))
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use urd_settings::credentials::ClientCredentials;
    use urd_settings::source::SourceCluster;

    use crate::{Config, LoadedCommand};

    type Read = Result<(Option<SourceCluster>, Vec<String>), String>;

    fn read(flags: &[&str], variables: &[(&str, &str)]) -> Read {
        let flags = flags.iter().map(Into::into);
        let variables = variables.iter().map(|(name, value)| (name.into(), value.into()));
        match Config::load(flags, variables) {
            Ok(LoadedCommand::Run { config, warnings }) => Ok((config.migrate_from, warnings)),
            Ok(other) => panic!("{other:?}"),
            Err(failure) => Err(failure.to_string()),
        }
    }

    #[test]
    fn a_source_has_endpoints_certificates_and_a_user() {
        let (source, warnings) = read(
            &[
                "--migrate-from=https://a:2379,https://b:2379",
                "--migrate-from-cacert=ca.pem",
                "--migrate-from-user=root",
            ],
            &[("ETCD_MIGRATE_FROM_PASSWORD", "sesame")],
        )
        .unwrap();
        let source = source.unwrap();
        let urls: Vec<&str> = source.endpoints.iter().map(|url| url.as_str()).collect();
        assert_eq!(urls, ["https://a:2379", "https://b:2379"]);
        assert_eq!(source.tls.trusted_ca_file, Some(PathBuf::from("ca.pem")));
        assert!(!format!("{source:?}").contains("sesame"));
        let password = "sesame".to_owned().into();
        assert_eq!(source.login, ClientCredentials::Password { user: "root".to_owned(), password });
        assert_eq!(warnings, Vec::<String>::new());
        assert_eq!(read(&[], &[]).unwrap().0, None);
    }

    #[test]
    fn errors_say_what_is_wrong() {
        let from = "--migrate-from=http://a:2379";
        let error = |flags: &[&str]| read(flags, &[]).unwrap_err();
        assert!(error(&[from, "--migrate-from-password=x"]).contains("in the process list"));
        assert!(error(&[from, "--migrate-from-user=x"]).contains("needs a password"));
        assert!(error(&[from, "--migrate-from-password-file=x"]).contains("but no user"));
        assert!(error(&[from, "--migrate-from-cert=x"]).contains("must both be present"));
        assert!(error(&["--migrate-from=http://localhost:2379"]).contains("of this member"));
        let (source, warnings) = read(&["--migrate-from-cacert=x"], &[]).unwrap();
        assert_eq!((source, warnings.len()), (None, 1));
    }
}
