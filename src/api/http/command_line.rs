//! The command line of this process without passwords, for pages that need no authentication.

const HIDDEN: &str = "***";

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
            _ => argument,
        });
    }
    shown
}

/// Whether a flag's value may have a password. That of `--discovery-user` may have the form
/// `name:password`.
fn is_secret_flag(flag: &str) -> bool {
    flag.starts_with('-') && (flag.ends_with("-password") || flag.ends_with("-discovery-user"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hides_passwords() {
        for (given, expected) in [
            ("urd --name=a --discovery-user=b:c", "urd --name=a --discovery-user=***"),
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
