//! The credentials of any client, be it a member or a tool: a user with a password, or a token.
//!
//! Passwords and tokens are [`Secret`]s, which no `Debug` output shows.

use std::convert::Infallible;
use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

/// A text that `Debug` does not print.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secret(String);

/// How a client proves its user to a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ClientCredentials {
    /// The client has no user, or its certificate names the user.
    #[default]
    None,
    /// A token given by the user.
    Token(Secret),
    Password {
        user: String,
        password: Secret,
    },
    /// The file has only the password; a line feed at its end is ignored. `urd_client::Client`
    /// reads it when it starts.
    PasswordFile {
        user: String,
        path: PathBuf,
    },
}

impl Secret {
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
    /// The credentials of `user`, which may be `NAME:PASSWORD` unless `password` is given. Prompts
    /// if there is no password.
    pub fn of_user<E>(
        user: &Secret,
        password: &Secret,
        prompt_for_password: impl FnOnce() -> Result<Secret, E>,
    ) -> Result<ClientCredentials, E> {
        if user.is_empty() {
            return Ok(ClientCredentials::None);
        }
        let (user, password) = match user.reveal().split_once(':') {
            _ if !password.is_empty() => (user.reveal(), password.clone()),
            Some((user, password)) => (user, Secret(password.to_owned())),
            None => (user.reveal(), prompt_for_password()?),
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
