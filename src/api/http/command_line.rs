//! The command line of this process without passwords, for pages that need no authentication.

const HIDDEN: &str = "***";

pub(super) fn arguments() -> Vec<String> {
    hide_passwords(std::env::args_os().map(|argument| argument.to_string_lossy().into_owned()))
}

/// Replaces the values of the flags with passwords by `***`, for pages that need no authentication.
fn hide_passwords(arguments: impl Iterator<Item = String>) -> Vec<String> {
    let mut is_next_secret = false;
    let hide = |argument: String| {
        if std::mem::take(&mut is_next_secret) {
            return HIDDEN.to_owned();
        }
        let (flag, has_inline_value) = match argument.split_once('=') {
            Some((flag, _)) => (flag, true),
            None => (&*argument, false),
        };
        // The value of `--discovery-user` is hidden like a password, since it may have the form `name:password`.
        let is_secret = flag.ends_with("-password") || flag.ends_with("-discovery-user");
        if !flag.starts_with('-') || !is_secret {
            return argument;
        }
        is_next_secret = !has_inline_value;
        if has_inline_value { format!("{flag}={HIDDEN}") } else { argument }
    };
    arguments.map(hide).collect()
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
