//! Users and roles: etcd's JSON, permissions, grants and revocations.

use std::collections::BTreeSet;

use http::StatusCode;
use serde_json::Value;

use crate::v2::json;
use crate::v2::refusal::{V2Refusal, refusal};

/// The name of the root user, and of the role with all permissions. The role has no record and
/// cannot be changed.
pub(super) const ROOT: &str = "root";
/// The role of requests without credentials.
pub(super) const GUEST: &str = "guest";

type Names = Option<Vec<String>>;

/// A v2 user, or a request to change one, in which `grant` and `revoke` list the roles to add and
/// to remove.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct V2User {
    pub name: String,
    /// The password: hashed in a stored record, in plain text in a request.
    pub password: String,
    /// The names of the user's roles. `None` is written as `null`, like Go's `nil`.
    pub roles: Names,
    pub grant: Vec<String>,
    pub revoke: Vec<String>,
}

/// The patterns of the keys that a role may read and write.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct KeyPatterns {
    pub read: Names,
    pub write: Names,
}

/// A v2 role, or a request to change one, in which `grant` and `revoke` list the permissions to add
/// and to remove.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct V2Role {
    pub name: String,
    pub permissions: KeyPatterns,
    pub grant: Option<KeyPatterns>,
    pub revoke: Option<KeyPatterns>,
}

/// Error from parsing a user or a role: the text is not JSON, or a field has the wrong type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MalformedAuthJson;

impl V2User {
    /// Parses the JSON of a v2 user: a stored record, or the body of a request. Missing fields are
    /// empty.
    pub(super) fn parse(body: &[u8]) -> Result<Self, MalformedAuthJson> {
        let object = first_value(body)?;
        Ok(Self {
            name: parse_string(field(&object, "user")?)?,
            password: parse_string(field(&object, "password")?)?,
            roles: parse_names(&object, "roles")?,
            grant: parse_names(&object, "grant")?.unwrap_or_default(),
            revoke: parse_names(&object, "revoke")?.unwrap_or_default(),
        })
    }

    /// The user as JSON for clients, without its password.
    pub(super) fn to_json(&self) -> String {
        format!(r#"{{"user":{},"roles":{}}}"#, json::quoted(&self.name), names_json(&self.roles))
    }

    /// The JSON of the user's stored record, with the hash of its password.
    pub(super) fn to_record(&self) -> String {
        format!(
            r#"{{"user":{},"password":{},"roles":{}}}"#,
            json::quoted(&self.name),
            json::quoted(&self.password),
            names_json(&self.roles)
        )
    }

    /// Adds the role `root` to the user `root`, which always has it.
    pub(super) fn with_root_role_if_root(mut self) -> Self {
        if self.name == ROOT && !self.has_role(ROOT) {
            self.roles.get_or_insert_default().push(ROOT.to_owned());
        }
        self
    }

    pub(super) fn has_role(&self, role: &str) -> bool {
        self.roles.iter().flatten().any(|name| name == role)
    }

    /// A copy of this user with the roles granted and revoked that `request` lists. The password
    /// stays the same.
    pub(super) fn with_changes(&self, request: &Self) -> Result<Self, V2Refusal> {
        let name = &self.name;
        let mut roles = name_set(&self.roles);
        for role in &request.grant {
            if !roles.insert(role.clone()) {
                return Err(conflict(format!("Granting duplicate role {role} for user {name}")));
            }
        }
        for role in &request.revoke {
            if !roles.remove(role) {
                return Err(conflict(format!("Revoking ungranted role {role} for user {name}")));
            }
        }
        Ok(Self { roles: Some(roles.into_iter().collect()), ..self.clone() })
    }
}

impl V2Role {
    pub(super) fn root() -> Self {
        Self { name: ROOT.to_owned(), permissions: KeyPatterns::everything(), ..Self::default() }
    }

    pub(super) fn guest() -> Self {
        Self { name: GUEST.to_owned(), permissions: KeyPatterns::everything(), ..Self::default() }
    }

    pub(super) fn guest_without_permissions() -> Self {
        let access = KeyPatterns { read: Some(Vec::new()), write: Some(Vec::new()) };
        Self { permissions: access, ..Self::guest() }
    }

    /// Parses the JSON of a v2 role: a stored record, or the body of a request. Missing fields are
    /// empty.
    pub(super) fn parse(body: &[u8]) -> Result<Self, MalformedAuthJson> {
        let object = first_value(body)?;
        Ok(Self {
            name: parse_string(field(&object, "role")?)?,
            permissions: parse_permissions(&object, "permissions")?.unwrap_or_default(),
            grant: parse_permissions(&object, "grant")?,
            revoke: parse_permissions(&object, "revoke")?,
        })
    }

    /// The role as JSON, for its stored record and for responses.
    pub(super) fn to_json(&self) -> String {
        let name = json::quoted(&self.name);
        let read = names_json(&self.permissions.read);
        let write = names_json(&self.permissions.write);
        format!(r#"{{"role":{name},"permissions":{{"kv":{{"read":{read},"write":{write}}}}}}}"#)
    }

    pub(super) fn grants_or_revokes(&self) -> bool {
        [&self.grant, &self.revoke].into_iter().flatten().any(|access| !access.is_empty())
    }

    /// The role after the grants and revocations of `request`. As in etcd, revoking a permission
    /// that the role lacks is no error.
    pub(super) fn with_changes(&self, request: &Self) -> Result<Self, V2Refusal> {
        let mut access = self.permissions.clone();
        if let Some(grant) = &request.grant {
            access.read = Some(with_granted(&access.read, &grant.read, "read")?);
            access.write = Some(with_granted(&access.write, &grant.write, "write")?);
        }
        if let Some(revoke) = &request.revoke {
            access.read = Some(without_revoked(&access.read, &revoke.read));
            access.write = Some(without_revoked(&access.write, &revoke.write));
        }
        Ok(Self { name: self.name.clone(), permissions: access, ..Self::default() })
    }

    /// Whether the role permits reading or writing a key, and with `recursive` all keys below it.
    pub(super) fn permits(&self, key: &str, writes: bool, recursive: bool) -> bool {
        let patterns = if writes { &self.permissions.write } else { &self.permissions.read };
        let is_root = self.name == ROOT;
        is_root || patterns.iter().flatten().any(|pattern| pattern_covers(pattern, key, recursive))
    }
}

/// Whether a permission's pattern covers `key`. A final `*` matches any rest, and only such a
/// pattern allows `recursive`.
fn pattern_covers(pattern: &str, key: &str, recursive: bool) -> bool {
    match pattern.strip_suffix('*') {
        Some(beginning) => key.starts_with(beginning),
        None => !recursive && !pattern.is_empty() && key == pattern,
    }
}

impl KeyPatterns {
    fn everything() -> Self {
        let all = || Some(vec!["/*".to_owned()]);
        Self { read: all(), write: all() }
    }

    pub(super) fn is_empty(&self) -> bool {
        [&self.read, &self.write].into_iter().flatten().all(Vec::is_empty)
    }
}

fn name_set(names: &Names) -> BTreeSet<String> {
    names.iter().flatten().cloned().collect()
}

/// Granting a pattern twice is a conflict. `access_kind` is for the error message.
fn with_granted(
    current: &Names,
    grant: &Names,
    access_kind: &str,
) -> Result<Vec<String>, V2Refusal> {
    let mut current = name_set(current);
    for pattern in grant.iter().flatten() {
        if !current.insert(pattern.clone()) {
            return Err(conflict(format!("Granting duplicate {access_kind} permission {pattern}")));
        }
    }
    Ok(current.into_iter().collect())
}

fn without_revoked(current: &Names, revoke: &Names) -> Vec<String> {
    name_set(current).difference(&name_set(revoke)).cloned().collect()
}

pub(super) fn conflict(text: impl std::fmt::Display) -> V2Refusal {
    refusal(StatusCode::CONFLICT, format!("auth: {text}"))
}

fn names_json(names: &Names) -> String {
    names.as_deref().map_or_else(|| "null".to_owned(), json::strings)
}

/// Parses the first JSON value of a body and ignores the rest, as Go's decoder does.
fn first_value(body: &[u8]) -> Result<Value, MalformedAuthJson> {
    urd_rpc::body::check_json_value_count(body).map_err(|_| MalformedAuthJson)?;
    let mut values = serde_json::Deserializer::from_slice(body).into_iter::<Value>();
    values.next().and_then(Result::ok).ok_or(MalformedAuthJson)
}

/// The field `name` of `object`, or `null` if it is missing. As in Go, case is ignored, and a
/// `null` object counts as `{}`.
fn field<'a>(object: &'a Value, name: &str) -> Result<&'a Value, MalformedAuthJson> {
    let found = match object {
        Value::Object(fields) => fields.iter().rfind(|(field, _)| field.eq_ignore_ascii_case(name)),
        Value::Null => None,
        _ => return Err(MalformedAuthJson),
    };
    Ok(found.map_or(&Value::Null, |(_, value)| value))
}

fn parse_string(value: &Value) -> Result<String, MalformedAuthJson> {
    match value {
        Value::Null => Ok(String::new()),
        Value::String(text) => Ok(text.clone()),
        _ => Err(MalformedAuthJson),
    }
}

fn parse_names(object: &Value, name: &str) -> Result<Names, MalformedAuthJson> {
    match field(object, name)? {
        Value::Null => Ok(None),
        Value::Array(names) => names.iter().map(parse_string).collect::<Result<_, _>>().map(Some),
        _ => Err(MalformedAuthJson),
    }
}

/// Parses a role's field `name`, which has the form `{"kv":{"read":[...],"write":[...]}}`. `None`
/// if it is missing or `null`.
fn parse_permissions(object: &Value, name: &str) -> Result<Option<KeyPatterns>, MalformedAuthJson> {
    let kv = match field(object, name)? {
        Value::Null => return Ok(None),
        value => field(value, "kv")?,
    };
    Ok(Some(KeyPatterns { read: parse_names(kv, "read")?, write: parse_names(kv, "write")? }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_a_key_or_a_prefix() {
        for (pattern, key, is_permitted, is_permitted_below) in [
            ("/foo", "/foo", true, false),
            ("/foo", "/foo/", false, false),
            ("/foo", "/foo/a", false, false),
            ("/foo*", "/foo", true, true),
            ("/foo*", "/food", true, true),
            ("/foo/*", "/foo", false, false),
            ("/foo/*", "/foo/", true, true),
            ("/foo/*", "/foo/a/b", true, true),
            ("/f*o", "/f*o", true, false),
            ("/f*o", "/foo", false, false),
            ("*", "", true, true),
            ("", "", false, false),
        ] {
            assert_eq!(pattern_covers(pattern, key, false), is_permitted, "{pattern} {key}");
            assert_eq!(pattern_covers(pattern, key, true), is_permitted_below, "{pattern} {key}");
        }
    }

    #[test]
    fn read_and_write_permissions_are_separate() {
        let role =
            V2Role::parse(br#"{"role":"r","permissions":{"kv":{"read":["/a"],"write":["/b"]}}}"#);
        let role = role.unwrap();
        assert!(role.permits("/a", false, false) && !role.permits("/a", true, false));
        assert!(role.permits("/b", true, false) && !role.permits("/b", false, false));
        assert!(V2Role::root().permits("/c", true, true));
        let nobody = V2Role { name: "r".to_owned(), ..V2Role::default() };
        assert!(!nobody.permits("/a", false, false));
    }

    #[test]
    fn reads_bodies_as_go_does() {
        let user = V2User::parse(br#"{"USER":"a","roles":null,"grant":["x",null],"more":1} rest"#);
        let grant = vec!["x".to_owned(), String::new()];
        assert_eq!(user, Ok(V2User { name: "a".to_owned(), grant, ..V2User::default() }));
        assert_eq!(V2User::parse(b"null"), Ok(V2User::default()));
        for body in ["", "x", "[]", r#"{"user":1}"#, r#"{"grant":"x"}"#, r#"{"grant":[1]}"#] {
            assert_eq!(V2User::parse(body.as_bytes()), Err(MalformedAuthJson), "{body}");
        }
        let user = V2User { name: "a".to_owned(), password: "h".to_owned(), ..V2User::default() };
        assert_eq!(V2User::parse(user.to_record().as_bytes()), Ok(user.clone()));
        assert_eq!(user.to_json(), r#"{"user":"a","roles":null}"#);
    }
}
