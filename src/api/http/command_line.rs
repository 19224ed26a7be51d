//! The command line of this process without passwords, for pages that need no authentication.

use urd_settings::url_credentials;

const HIDDEN: &str = "***";
const SECRET_ENDINGS: [&str; 6] = [
    "-password",
    "-discovery-user",
    "-discovery",
    "-discovery-proxy",
    "-discovery-token",
    "-cluster-token",
];

pub(super) fn arguments() -> Vec<String> {
    hide_passwords(std::env::args_os().map(|argument| argument.to_string_lossy().into_owned()))
}

fn hide_passwords(arguments: impl Iterator<Item = String>) -> Vec<String> {
    let mut shown: Vec<String> = Vec::new();
    for argument in arguments {
        let follows_secret_flag = shown
            .last()
            .is_some_and(|previous| !previous.contains('=') && is_secret_flag(previous));
        shown.push(match argument.split_once('=') {
            _ if follows_secret_flag => HIDDEN.to_owned(),
            Some((flag, _)) if is_secret_flag(flag) => format!("{flag}={HIDDEN}"),
            _ => url_credentials::hide(&argument),
        });
    }
    shown
}

/// `--discovery-user` may have the form `name:password`, the URL of `--discovery` ends with a token,
/// and the proxy's password may come without a scheme.
fn is_secret_flag(flag: &str) -> bool {
    flag.starts_with('-') && SECRET_ENDINGS.iter().any(|ending| flag.ends_with(ending))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hides_passwords() {
        for (given, expected) in [
            ("urd --name=a --discovery-user=b:c", "urd --name=a --discovery-user=***"),
            (
                "urd --a=http://b:c@d:1 --discovery-token e",
                "urd --a=http://***@d:1 --discovery-token ***",
            ),
            ("urd -discovery-password d --name a", "urd -discovery-password *** --name a"),
            (
                "urd --config-file a --takeover-password=b",
                "urd --config-file a --takeover-password=***",
            ),
            (
                "urd --name no-password --takeover-password-file b",
                "urd --name no-password --takeover-password-file b",
            ),
        ] {
            let shown = hide_passwords(given.split(' ').map(str::to_owned));
            assert_eq!(shown.join(" "), expected);
        }
    }
}
