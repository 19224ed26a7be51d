//! Requests that change users and roles: errors, auth revisions, and the changes that end tokens.

use std::sync::Arc;

use super::*;
use crate::auth::TokenChange;

/// The error, and by how much the auth revision has grown.
fn apply(feed: &mut Feed, command: &Command) -> (Option<Rejected>, u64) {
    let before = feed.store.auth().revision();
    let refusal = feed.apply_as("root", command).err();
    (refusal, feed.store.auth().revision() - before)
}

#[test]
fn errors_and_revisions_equal_those_of_etcd() {
    let mut feed = Feed::new();
    assert_eq!(feed.store.auth().revision(), 1);
    for (command, refusal, grows) in [
        (enable(), Some(Rejected::RootUserNotFound), 0),
        (disable(), None, 0),
        (login("root", "t", 1), Some(Rejected::AuthNotEnabled), 0),
        (add_user(""), Some(Rejected::UserNameEmpty), 0),
        (add_user("root"), None, 1),
        (add_user("root"), Some(Rejected::UserExists), 0),
        (enable(), Some(Rejected::RootRoleNotFound), 0),
        (grant_role("root", "r"), Some(Rejected::RoleNotFound), 0),
        (grant_role("ann", "r"), Some(Rejected::UserNotFound), 0),
        // The role `root` need not exist.
        (grant_role("root", "root"), None, 1),
        (grant_role("root", "root"), None, 0),
        (add_role(""), Some(Rejected::RoleNameEmpty), 0),
        (add_role("r"), None, 1),
        (add_role("r"), Some(Rejected::RoleExists), 0),
        (grant("r", Type::Read, "", "b"), Some(Rejected::InvalidAuthManagement), 0),
        (grant("r", Type::Read, "b", "a"), Some(Rejected::InvalidAuthManagement), 0),
        (grant("r", Type::Read, "b", "b"), Some(Rejected::InvalidAuthManagement), 0),
        (grant("s", Type::Read, "a", "b"), Some(Rejected::RoleNotFound), 0),
        (grant("r", Type::Read, "b", "\0"), None, 1),
        (grant("r", Type::Read, "b", "\0"), None, 1),
        (revoke("r", "b", ""), Some(Rejected::PermissionNotGranted), 0),
        (revoke("s", "b", ""), Some(Rejected::RoleNotFound), 0),
        (revoke("r", "b", "\0"), None, 1),
        (change_password("ann", HASHED), Some(Rejected::UserNotFound), 0),
        (change_password("root", "no base64"), Some(Rejected::NoPasswordUser), 0),
        (change_password("root", HASHED), None, 1),
        (revoke_role("root", "r"), Some(Rejected::RoleNotGranted), 0),
        (revoke_role("ann", "r"), Some(Rejected::UserNotFound), 0),
        (delete_user("ann"), Some(Rejected::UserNotFound), 0),
        (delete_role("s"), Some(Rejected::RoleNotFound), 0),
        (enable(), None, 0),
        (enable(), None, 0),
        // While authentication is enabled, `root` keeps its role.
        (add_role("root"), None, 1),
        (delete_user("root"), Some(Rejected::InvalidAuthManagement), 0),
        (revoke_role("root", "root"), Some(Rejected::InvalidAuthManagement), 0),
        (delete_role("root"), Some(Rejected::InvalidAuthManagement), 0),
        (disable(), None, 1),
        (disable(), None, 0),
        (revoke_role("root", "root"), None, 1),
        (delete_role("root"), None, 1),
        (delete_user("root"), None, 1),
    ] {
        assert_eq!(apply(&mut feed, &command), (refusal, grows), "{command:?}");
    }
    feed.finish();
}

#[test]
fn a_grant_without_a_permission_is_refused() {
    let request = AuthRoleGrantPermissionRequest { name: "r".to_owned(), perm: None };
    let command = Command::Auth(AuthRequest::RoleGrantPermission(request));
    assert_eq!(Feed::new().apply(&command), Err(Rejected::PermissionNotGiven));
}

#[test]
fn users_are_listed_with_their_roles_and_roles_with_their_permissions() {
    let mut feed = guarded();
    feed.manage(&[add_user_without_password("bob"), grant("reader", Type::Readwrite, "a", "")]);
    let view = feed.view();
    let auth = view.auth();
    assert!(auth.users().map(|user| &**user.name()).eq(["ann", "bob", "root"]));
    assert!(auth.roles().map(|role| &**role.name()).eq(["reader", "writer"]));
    let ann = auth.user("ann").unwrap();
    let bob = auth.user("bob").unwrap();
    assert_eq!(ann.roles(), ["reader", "writer"]);
    assert_eq!((ann.password_hash(), ann.has_no_password()), (&hash(), false));
    assert_eq!((bob.password_hash(), bob.has_no_password()), (&Bytes::new(), true));
    assert_eq!(
        auth.role("reader").unwrap().permissions(),
        [permission(Type::Read, "a", "m"), permission(Type::Readwrite, "a", "")]
    );
    assert!(auth.user("eve").is_none() && auth.role("root").is_none());
    feed.manage(&[add_role("root")]);
    let everything = [permission(Type::Readwrite, "", "\0")];
    assert_eq!(feed.view().auth().role("root").unwrap().permissions(), everything);
    feed.finish();
}

/// etcd 3.7.1 replaces only the first permission of a key.
#[test]
fn a_grant_replaces_the_first_permission_of_its_key_only() {
    let mut feed = Feed::new();
    feed.manage(&[
        add_role("r"),
        grant("r", Type::Read, "a", ""),
        grant("r", Type::Readwrite, "a", "z"),
        grant("r", Type::Read, "a", "z"),
        grant("r", Type::Write, "a", ""),
    ]);
    let permissions = |feed: &Feed| feed.store.auth().role("r").unwrap().permissions();
    assert_eq!(
        permissions(&feed),
        [
            permission(Type::Write, "a", ""),
            permission(Type::Readwrite, "a", "z"),
            permission(Type::Read, "a", "z"),
        ]
    );
    feed.manage(&[revoke("r", "a", "z")]);
    assert_eq!(permissions(&feed), [permission(Type::Write, "a", "")]);
}

#[test]
fn a_deleted_role_is_revoked_from_its_users() {
    let mut feed = guarded();
    feed.manage(&[delete_role("writer")]);
    assert_eq!(feed.view().auth().user("ann").unwrap().roles(), ["reader"]);
    feed.finish();
}

#[test]
fn logins_and_ended_tokens_are_reported() {
    let mut feed = guarded();
    let mut changes = |command: &Command| {
        let outcome = feed.apply_as("root", command);
        (outcome.err(), feed.store.auth_changes().to_vec())
    };
    let revision = 11;
    let ann = || "ann".into();
    let token = "t.1".to_owned();
    let logged_in = vec![TokenChange::Login { user: ann(), token }];
    assert_eq!(changes(&login("ann", "t.1", revision)), (None, logged_in));
    assert_eq!(changes(&login("ann", "", revision)), (None, vec![]));
    // The password was verified at an older revision, and may have changed.
    let old = Some(Rejected::AuthOldRevision);
    assert_eq!(changes(&login("ann", "t.2", revision - 1)), (old, vec![]));
    assert_eq!(changes(&login("eve", "t.2", revision)), (Some(Rejected::AuthFailed), vec![]));
    let ended = vec![TokenChange::Logout { user: ann() }];
    assert_eq!(changes(&change_password("ann", HASHED)), (None, ended.clone()));
    assert_eq!(changes(&delete_user("ann")), (None, ended));
    assert_eq!(changes(&enable()), (None, vec![]));
    assert_eq!(changes(&disable()), (None, vec![TokenChange::Disabled]));
    assert_eq!(changes(&enable()), (None, vec![TokenChange::Enabled]));
}

#[test]
fn a_login_copies_no_users() {
    let mut feed = guarded();
    let before = Arc::clone(feed.store.auth());
    assert!(feed.apply(&login("ann", "t.1", before.revision())).is_ok());
    assert!(Arc::ptr_eq(&before, feed.store.auth()));
}

#[test]
fn a_user_without_password_cannot_log_in() {
    let mut feed = guarded();
    feed.manage(&[add_user_without_password("bob")]);
    let revision = feed.store.auth().revision();
    assert_eq!(feed.apply(&login("bob", "t", revision)), Err(Rejected::AuthFailed));
    // A password that is set later does not count, as in etcd.
    feed.manage(&[change_password("bob", HASHED)]);
    assert!(feed.store.auth().user("bob").unwrap().password_hash().is_empty());
}

/// Logs print requests, users and changes with `Debug`.
#[test]
fn debug_output_has_no_secrets() {
    let feed = guarded();
    let auth = feed.store.auth();
    let shown = [
        format!("{:?}", add_user("ann")),
        format!("{:?}", login("ann", "secret", 1)),
        format!("{:?}", Authenticate { token: "secret".to_owned(), ..Authenticate::default() }),
        format!("{:?}", TokenChange::Login { user: "ann".into(), token: "secret".to_owned() }),
        format!("{auth:?} {:?} {:?}", auth.user("ann"), feed.store),
    ];
    for text in shown {
        let is_secret = ["secret", HASHED, "hash\"", "[104, 97"].iter().any(|it| text.contains(it));
        assert!(!is_secret, "{text}");
    }
}
