//! Warns at later starts if the flags that only a first start uses differ from the member's data.
//! Flags with default values cause no warning.

use std::fmt;

use urd_base::identity::InitialMember;
use urd_base::ids::MemberId;
use urd_base::url::{Url, are_equivalent, texts};
use urd_config::Config;
use urd_proto::etcdserverpb::Member;

use crate::data_dir::StoredIdentity;
use crate::member_list::peer_urls;

/// `--name` and the `--initial-...` flags of a restart, kept to warn if they differ from the
/// member's data.
#[derive(Debug, Default)]
pub struct FirstFlags {
    name: String,
    /// `--initial-advertise-peer-urls`, if given.
    advertised_peer_urls: Vec<Url>,
    /// All URLs of `--initial-cluster`.
    initial_cluster_urls: Vec<Url>,
    difference: Option<Difference>,
}

/// A difference between the initial cluster in the flags and the one that the first start stored.
#[derive(Debug, PartialEq, Eq)]
enum Difference {
    Token,
    /// `--initial-cluster` lists other members than at the first start. Both lists have the syntax
    /// of that flag.
    Members {
        given: String,
        first: String,
    },
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Token => {
                f.write_str("--initial-cluster-token differs from the one used at bootstrap")
            }
            Self::Members { given, first } => {
                write!(f, "--initial-cluster is {given}, and was {first} at bootstrap")
            }
        }
    }
}

impl FirstFlags {
    pub fn new(config: &Config, stored: &StoredIdentity) -> Self {
        let advertised = &config.initial_advertise_peer_urls;
        let is_given = *advertised != Config::default().initial_advertise_peer_urls;
        Self {
            name: config.name.clone(),
            advertised_peer_urls: if is_given { advertised.clone() } else { Vec::new() },
            initial_cluster_urls: config
                .initial_cluster
                .members
                .values()
                .flatten()
                .cloned()
                .collect(),
            // With discovery there is nothing to compare: the flags do not list the members.
            difference: if config.discovery.is_some() { None } else { difference(config, stored) },
        }
    }

    /// Warnings about `--name` and `--initial-...` flags that disagree with `members`. Call it once
    /// the member had a quorum.
    pub fn warnings(&self, own_id: MemberId, members: &[Member]) -> Vec<String> {
        let mut warnings = Vec::new();
        if let Some(own_member) = members.iter().find(|member| member.id == own_id.0) {
            let stored_urls = own_member.peer_urls.join(",");
            let flag_urls = texts(&self.advertised_peer_urls).join(",");
            if !flag_urls.is_empty()
                && !are_equivalent(&peer_urls(own_member), &self.advertised_peer_urls)
            {
                warnings.push(format!(
                    "--initial-advertise-peer-urls is {flag_urls}, and only applies at bootstrap: the other members reach \
                     this one at {stored_urls}, until `etcdctl member update {:x} --peer-urls={flag_urls}`",
                    own_member.id
                ));
            }
            if !self.name.is_empty() && !own_member.name.is_empty() && own_member.name != self.name
            {
                warnings.push(format!(
                    "--name is {}, and was {}: the member list will show the new name, and \
                     nothing else changes",
                    self.name, own_member.name
                ));
            }
        }
        let all_peer_urls: Vec<Url> = members.iter().flat_map(peer_urls).collect();
        if let Some(difference) = &self.difference
            // Do not warn if `--initial-cluster` was updated to list the current members.
            && (*difference == Difference::Token || !are_equivalent(&all_peer_urls, &self.initial_cluster_urls))
        {
            warnings.push(format!("{difference}: it only applies at bootstrap"));
        }
        warnings
    }

    /// A warning for a member that has never been in a quorum, if its `--initial-...` flags have
    /// changed since its first start. The first start's values still apply, and may be why it finds
    /// no quorum.
    pub fn warning_without_quorum(&self) -> Option<String> {
        let difference = self.difference.as_ref()?;
        Some(format!(
            "{difference}, which still counts. This member has never been in a quorum: to start \
             over with the current flags, stop it, remove its data directory (and --wal-dir), and \
             start it again"
        ))
    }
}

/// How `--initial-cluster` or its token differs from the first start's. `None` if nothing does, if
/// the flag has its default, or if this member has joined a running cluster and so stores no
/// initial members.
fn difference(config: &Config, stored: &StoredIdentity) -> Option<Difference> {
    let mut given_members = config.initial_members();
    let stored_members = &stored.initial_members;
    // A restore by etcd's tools may record no names.
    if stored_members.iter().all(|member| member.name.is_empty()) {
        given_members.iter_mut().for_each(|member| member.name.clear());
    }
    let default_urls = texts(&Config::default().initial_advertise_peer_urls);
    let is_given = given_members.iter().any(|member| member.peer_urls != default_urls);
    if stored_members.is_empty() || !is_given || given_members == *stored_members {
        return None;
    }
    let stored_text = as_flag(stored_members);
    let given_text = as_flag(&given_members);
    // With equal names and URLs, only the ids differ, and they are hashes of the URLs and the
    // token.
    Some(if stored_text == given_text {
        Difference::Token
    } else {
        Difference::Members { given: given_text, first: stored_text }
    })
}

/// Formats `members` as a value of `--initial-cluster`, with the `name=URL` pairs sorted as text.
fn as_flag(members: &[InitialMember]) -> String {
    let parts = members.iter().flat_map(|InitialMember { name, peer_urls, .. }| {
        peer_urls.iter().map(move |url| format!("{name}={url}"))
    });
    let mut parts: Vec<String> = parts.collect();
    parts.sort_unstable();
    parts.join(",")
}

#[cfg(test)]
mod tests {
    use urd_config::LoadedCommand;

    use super::*;
    use crate::bootstrap;

    const URLS: &str = "--initial-advertise-peer-urls http://a:1 --initial-cluster";

    fn config(arguments: &str) -> Config {
        let arguments = arguments.split_whitespace().map(Into::into);
        match Config::load(arguments, []) {
            Ok(LoadedCommand::Run { config, .. }) => *config,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn flags_with_other_values_than_the_defaults_are_compared() {
        let first = config(&format!("--name a {URLS} a=http://a:1,b=http://b:1"));
        let stored = bootstrap::of_new_cluster(&first);
        let differs = |arguments: &str| difference(&config(arguments), &stored);
        assert_eq!(difference(&first, &stored), None);
        assert_eq!(differs(""), None);
        assert_eq!(differs("--name other"), None);
        let text = differs(&format!("--name a {URLS} b=http://b:2,a=http://a:1")).unwrap();
        assert_eq!(
            text.to_string(),
            "--initial-cluster is a=http://a:1,b=http://b:2, and was a=http://a:1,b=http://b:1 at bootstrap"
        );
        let token = format!("--initial-cluster-token x {URLS} a=http://a:1,b=http://b:1");
        assert_eq!(differs(&token), Some(Difference::Token));
        // A member that joined its cluster has stored no members.
        let joined = StoredIdentity::new(1, 2, Vec::new());
        assert_eq!(difference(&first, &joined), None);
    }

    #[test]
    fn flags_are_compared_with_the_list_of_members() {
        let stored = bootstrap::of_new_cluster(&config(&format!("--name a {URLS} a=http://a:1")));
        let member = |id, name: &str, url: &str| Member {
            id,
            name: name.to_owned(),
            peer_urls: vec![url.to_owned()],
            ..Member::default()
        };
        // Since the first start, this member has moved and another one was added.
        let members = [member(7, "a", "http://a:2"), member(8, "b", "http://b:1")];
        let warnings = |arguments: &str| {
            FirstFlags::new(&config(arguments), &stored).warnings(MemberId(7), &members)
        };
        let moved = "--name a --initial-advertise-peer-urls http://A:2 --initial-cluster";
        assert_eq!(warnings(&format!("{moved} a=http://a:2,b=http://b:1")), [""; 0]);
        assert_eq!(warnings("--name a"), [""; 0]);
        let token = format!("--name a --initial-cluster-token x {URLS} a=http://a:1");
        assert!(
            warnings(&token).iter().any(|text| text.starts_with("--initial-cluster-token differs"))
        );

        let old = warnings(&format!("--name x {URLS} x=http://a:1"));
        let [urls, name, cluster] = &old[..] else { panic!("{old:?}") };
        assert!(
            urls.contains("at http://a:2, until `etcdctl member update 7 --peer-urls=http://a:1`")
        );
        assert!(name.starts_with("--name is x, and was a"), "{name}");
        assert!(cluster.ends_with("only applies at bootstrap"), "{cluster}");
    }
}
