//! Tokens that the log assigns to users. Each shard has a map of them.

use std::sync::Arc;
use std::time::Instant;

use urd_api::auth::SimpleToken;
use urd_rpc::Redacted;
use urd_store::auth::{Auth, TokenChange};

/// The tokens of newly applied logins.
#[derive(Default)]
pub struct NewTokens {
    pub tokens: Vec<Arc<SimpleToken>>,
    /// Whether authentication was disabled, which invalidates all tokens before these.
    pub invalidate_earlier: bool,
}

/// The tokens that `changes` create. `auth` has the users after the changes.
pub fn created_by(changes: Vec<TokenChange>, auth: &Auth, now: Instant) -> NewTokens {
    let mut created = NewTokens::default();
    for change in changes {
        match change {
            TokenChange::Login { user, token } => {
                // Create no token for a user that was deleted after the login.
                if let Some(user) = auth.user(&user) {
                    created.tokens.push(Arc::new(SimpleToken::new(
                        Redacted(token),
                        Arc::clone(user.name()),
                        user.password_hash().clone(),
                        now,
                    )));
                }
            }
            // The user was deleted or has a new password. Older tokens become invalid because they
            // store an outdated password hash. Tokens from logins in the same list of changes store
            // the newest hash, so drop those explicitly.
            TokenChange::Logout { user } => created.tokens.retain(|token| token.user() != &*user),
            TokenChange::Disabled => {
                created = NewTokens { tokens: Vec::new(), invalidate_earlier: true }
            }
            TokenChange::Enabled => {}
        }
    }
    created
}

#[cfg(test)]
mod tests {
    use urd_base::ids::{Index, Term};
    use urd_proto::etcdserverpb::AuthUserAddRequest;
    use urd_store::Store;
    use urd_store::auth::AuthRequest;
    use urd_store::command::{Batch, BatchBuilder, Command};

    use super::*;

    fn login(user: &str, token: &str) -> TokenChange {
        TokenChange::Login { user: user.into(), token: token.to_owned() }
    }

    #[test]
    fn tokens_end_with_their_user_and_with_authentication() {
        let mut store = Store::new();
        let mut batch = BatchBuilder::default();
        for name in ["alice", "bob"] {
            let request = AuthUserAddRequest { name: name.to_owned(), ..Default::default() };
            batch.append_command(&Command::Auth(AuthRequest::UserAdd(request)));
        }
        store.apply(Index(2), Term(1), &Batch::decode(batch.finish()).unwrap()).unwrap();
        let left = |changes: Vec<TokenChange>| {
            let NewTokens { tokens, invalidate_earlier } =
                created_by(changes, store.auth(), Instant::now());
            (
                tokens.iter().map(|token| token.user().to_owned()).collect::<Vec<_>>(),
                invalidate_earlier,
            )
        };
        let both = || vec![login("alice", "a"), login("bob", "b"), login("gone", "c")];
        assert_eq!(left(both()), (vec!["alice".to_owned(), "bob".to_owned()], false));
        let logout = TokenChange::Logout { user: "alice".into() };
        let changes = [both(), vec![logout, login("alice", "d")]].concat();
        assert_eq!(left(changes), (vec!["bob".to_owned(), "alice".to_owned()], false));
        let changes =
            [both(), vec![TokenChange::Disabled, TokenChange::Enabled, login("bob", "e")]].concat();
        assert_eq!(left(changes), (vec!["bob".to_owned()], true));
    }
}
