//! Credentials of clients: a user with a password, or a token.
//!
//! Passwords and tokens are [`Secret`]s, which no `Debug` output shows.

use std::convert::Infallible;
use std::fmt;
use std::io::{self, IsTerminal, Write};
use std::str::FromStr;

use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};

/// A text that `Debug` does not print.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secret(String);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ClientCredentials {
    #[default]
    None,
    /// A token given by the user.
    Token(Secret),
    Password {
        user: String,
        password: Secret,
    },
}

impl Secret {
    /// The password or token in plain text, to send to a server.
    pub fn reveal(&self) -> &str {
        &self.0
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl From<String> for Secret {
    fn from(text: String) -> Secret {
        Secret(text)
    }
}

impl FromStr for Secret {
    type Err = Infallible;

    fn from_str(text: &str) -> Result<Secret, Infallible> {
        Ok(Secret(text.to_owned()))
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(secret)")
    }
}

impl ClientCredentials {
    /// The credentials of `user`, which may be `NAME:PASSWORD` unless `password` is given. Calls `ask` if there is no
    /// password.
    pub fn of_user<E>(
        user: &Secret,
        password: &Secret,
        ask: impl FnOnce() -> Result<Secret, E>,
    ) -> Result<ClientCredentials, E> {
        if user.is_empty() {
            return Ok(ClientCredentials::None);
        }
        let (user, password) = match user.reveal().split_once(':') {
            _ if !password.is_empty() => (user.reveal(), password.clone()),
            Some((user, password)) => (user, Secret(password.to_owned())),
            None => (user.reveal(), ask()?),
        };
        Ok(ClientCredentials::Password { user: user.to_owned(), password })
    }

    /// Drops credentials with an empty name or password: etcd's v3 clients do not log in with them.
    pub fn if_complete(self) -> ClientCredentials {
        match &self {
            ClientCredentials::Password { user, password }
                if user.is_empty() || password.is_empty() =>
            {
                ClientCredentials::None
            }
            _ => self,
        }
    }
}

/// Prints `question` on standard error and reads a line from standard input. A terminal does not show the typed text.
pub fn ask_password(question: &str) -> io::Result<Secret> {
    let stdin = io::stdin();
    if !stdin.is_terminal() {
        return ask(question);
    }
    let shown = tcgetattr(&stdin)?;
    let mut hidden = shown.clone();
    hidden.local_modes.remove(LocalModes::ECHO);
    // Turn off the echo before the prompt, as the user may type at once.
    tcsetattr(&stdin, OptionalActions::Now, &hidden)?;
    let response = ask(question);
    // The terminal must show later input again, even if reading failed.
    tcsetattr(&stdin, OptionalActions::Now, &shown)?;
    response
}

fn ask(question: &str) -> io::Result<Secret> {
    let mut stderr = io::stderr();
    stderr.write_all(question.as_bytes())?;
    stderr.flush()?;
    let mut line = String::new();
    io::stdin().read_line(&mut line)?;
    stderr.write_all(b"\n")?;
    Ok(Secret(line.trim_end_matches(['\n', '\r']).to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn credentials(user: &str, password: &str) -> ClientCredentials {
        let ask = || Ok::<_, Infallible>(Secret("asked".into()));
        let user = Secret(user.into());
        let password = Secret(password.into());
        let Ok(credentials) = ClientCredentials::of_user(&user, &password, ask);
        credentials.if_complete()
    }

    #[test]
    fn passwords_come_from_the_user_flag_or_their_own() {
        let is = |user: &str, password: &str| ClientCredentials::Password {
            user: user.into(),
            password: Secret(password.into()),
        };
        assert_eq!(credentials("root:a:b", ""), is("root", "a:b"));
        assert_eq!(credentials("root:a", "b"), is("root:a", "b"), "then the name holds none");
        assert_eq!(credentials("root", ""), is("root", "asked"));
        assert_eq!(credentials("", "b"), ClientCredentials::None);
        assert_eq!(credentials("root:", ""), ClientCredentials::None);
    }

    #[test]
    fn secrets_are_not_printed() {
        let printed = format!("{:?}", credentials("root:sesame", ""));
        assert!(printed.contains("root") && !printed.contains("sesame"), "{printed}");
    }
}
