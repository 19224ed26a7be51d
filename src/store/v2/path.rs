//! Names of nodes: absolute paths without empty, `.` or `..` parts, as Go's `path.Clean` makes
//! them.

use std::fmt;

use urd_base::limits;

/// The prefix of the paths that store v2's users and roles. Clients cannot name those, since a
/// client's path begins with a slash.
pub(super) const AUTH: &str = "2";

/// The normalized absolute path of a v2 key or directory. The paths that store users and roles have
/// the prefix [`AUTH`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct V2Path(String);

impl V2Path {
    pub fn root() -> Self {
        Self("/".to_owned())
    }

    /// Normalizes a client's path as Go's `path.Clean` does, and makes it absolute. `/..` becomes
    /// `/`.
    pub fn new(raw: &str) -> Self {
        let mut clean = String::with_capacity(raw.len() + 1);
        for part in raw.split('/') {
            match part {
                "" | "." => {}
                ".." => clean.truncate(clean.rfind('/').unwrap_or(0)),
                part => {
                    clean.push('/');
                    clean.push_str(part);
                }
            }
        }
        if clean.is_empty() { Self::root() } else { Self(clean) }
    }

    /// The path of a node in the namespace of v2's users and roles.
    pub fn auth(raw: &str) -> Self {
        Self(format!("{AUTH}{}", Self::new(raw)))
    }

    /// Parses the output of [`V2Path::as_str`], and keeps the prefix that marks the paths of v2's
    /// users and roles.
    pub(super) fn from_stored(text: &str) -> Self {
        text.strip_prefix(AUTH).map_or_else(|| Self::new(text), Self::auth)
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether this is the root of clients' keys, or of users and roles.
    pub fn is_root(&self) -> bool {
        self.0 == "/" || self.0.strip_prefix(AUTH) == Some("/")
    }

    pub fn is_too_long(&self) -> bool {
        self.0.len() > limits::V2_PATH_BYTES_MAX || self.parts().count() > limits::V2_PATH_PARTS_MAX
    }

    pub fn parts(&self) -> impl Iterator<Item = &str> {
        self.0.split('/').filter(|part| !part.is_empty())
    }

    /// The directories above this path, from the root's child down.
    pub(super) fn ancestors(&self) -> impl Iterator<Item = &str> {
        self.0.match_indices('/').skip(1).filter_map(|(end, _)| self.0.get(..end))
    }

    /// Whether this path equals the path `above`, or is a descendant of it.
    pub(crate) fn is_within(&self, above: &str) -> bool {
        Self::is_text_within(&self.0, above)
    }

    /// Whether the text `path` is `ancestor`, or in that directory at any depth.
    pub(super) fn is_text_within(path: &str, ancestor: &str) -> bool {
        if ancestor == "/" {
            return path.starts_with('/');
        }
        let below = path.strip_prefix(ancestor);
        below.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }

    /// Wraps a path that is already normalized, with or without the prefix [`AUTH`].
    pub(super) fn from_normalized(path: String) -> Self {
        debug_assert!({
            let without_prefix = path.strip_prefix(AUTH).unwrap_or(&path);
            Self::new(without_prefix).0 == without_prefix
        });
        Self(path)
    }
}

impl fmt::Display for V2Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Whether `key` is a hidden v2 node as seen from its ancestor `above`: a path component after
/// `above` begins with `_`.
pub(super) fn is_hidden_below(above: &str, key: &str) -> bool {
    let rest = if above == "/" { Some(key) } else { key.strip_prefix(above) };
    rest.is_some_and(|rest| rest.contains("/_"))
}
