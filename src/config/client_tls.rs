//! The TLS flags with which a member connects to another cluster.

use urd_settings::tls;

use super::failure::{ConfigFailure, invalid};
use super::settings::FlagValues;

pub(super) fn read(
    settings: &FlagValues,
    [cert_flag, key_flag, ca_flag]: [&'static str; 3],
) -> Result<tls::Settings, ConfigFailure> {
    let client_cert_file = settings.path(cert_flag);
    let client_key_file = settings.path(key_flag);
    if client_cert_file.is_some() != client_key_file.is_some() {
        return invalid(format!(
            "--{cert_flag} and --{key_flag} must both be present or both absent"
        ));
    }
    let trusted_ca_file = settings.path(ca_flag);
    let default = tls::Settings::default();
    Ok(tls::Settings { client_cert_file, client_key_file, trusted_ca_file, ..default })
}
