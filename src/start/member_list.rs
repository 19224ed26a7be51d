//! Lists of a cluster's members, as a running member sends them to one that starts. Non-members may
//! request them.
//!
//! ```text
//! request    FORMAT u8
//! response   FORMAT u8 | `MemberListResponse`, whose header has the cluster's id
//! ```

use std::collections::HashSet;
use std::fmt;
use std::path::PathBuf;

use bytes::Bytes;
use prost::Message;
use thiserror::Error;
use urd_base::ids::{ClusterId, MemberId};
use urd_base::url::{self, Scheme, Url};
use urd_peer::{Peer, PeerAddress, PeerEndpoint};
use urd_proto::etcdserverpb::{Member, MemberListResponse, ResponseHeader};

/// Largest encoded list of members that a joining member accepts.
const MEMBER_LIST_BYTES_MAX: usize = 4 << 20;
const FORMAT: u8 = 1;
pub(crate) const REQUEST: &[u8] = &[FORMAT];

#[derive(Clone, Debug, PartialEq)]
pub struct MemberList {
    pub cluster: ClusterId,
    pub members: Vec<Member>,
}

#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("not a list of members: {0}")]
pub struct MalformedList(String);

/// Whether `bytes` is a request for the list of members in a format that this version knows.
#[must_use]
pub fn is_request(bytes: &[u8]) -> bool {
    bytes == REQUEST
}

#[must_use]
pub fn encode_response(cluster: ClusterId, members: Vec<Member>) -> Bytes {
    let header = Some(ResponseHeader { cluster_id: cluster.0, ..ResponseHeader::default() });
    let message = MemberListResponse { header, members };
    [vec![FORMAT], message.encode_to_vec()].concat().into()
}

impl MemberList {
    /// Decodes a list of members from an untrusted response.
    ///
    /// # Errors
    /// The response is too long, incomplete, of another format, or not valid for a cluster.
    pub fn decode(bytes: &[u8]) -> Result<Self, MalformedList> {
        let malformed = |what: String| Err(MalformedList(what));
        if bytes.len() > MEMBER_LIST_BYTES_MAX {
            return malformed(format!("{} bytes are too many", bytes.len()));
        }
        let message = match bytes.split_first() {
            Some((&FORMAT, message)) => message,
            Some((format, _)) => return malformed(format!("format {format}, not {FORMAT}")),
            None => return malformed("it is empty".to_owned()),
        };
        let list = MemberListResponse::decode(message)
            .map_err(|error| MalformedList(error.to_string()))?;
        let cluster = list.header.unwrap_or_default().cluster_id;
        let mut ids = HashSet::new();
        for member in &list.members {
            if member.id == 0 || !ids.insert(member.id) {
                return malformed(format!("id {:x} is invalid, or duplicated", member.id));
            }
            if let Err(reason) = url::peer_urls(&member.peer_urls) {
                return malformed(format!("member {:x}: {reason}", member.id));
            }
        }
        if cluster == 0 || ids.is_empty() {
            return malformed("it has no cluster id or no member".to_owned());
        }
        Ok(Self { cluster: ClusterId(cluster), members: list.members })
    }
}

/// Formats the list for error messages: `{ClusterID:1 Members:[a=http://127.0.0.1:2380(2)]}`.
impl fmt::Display for MemberList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let describe = |it: &Member| format!("{}={}({:x})", it.name, it.peer_urls.join(","), it.id);
        let members: Vec<String> = self.members.iter().map(describe).collect();
        write!(f, "{{ClusterID:{} Members:[{}]}}", self.cluster, members.join(" "))
    }
}

/// The ids and addresses of all members except `own_id`, for the transport.
pub fn peers<'a>(members: impl Iterator<Item = &'a Member>, own_id: MemberId) -> Vec<Peer> {
    members
        .filter(|member| member.id != own_id.0)
        .map(|member| Peer {
            id: MemberId(member.id),
            addresses: peer_urls(member).iter().map(peer_address).collect(),
        })
        .collect()
}

pub(crate) fn peer_address(url: &Url) -> PeerAddress {
    let endpoint = match url.scheme() {
        Scheme::Http | Scheme::Https => {
            PeerEndpoint::Tcp { host: url.host().to_owned(), port: url.port() }
        }
        Scheme::Unix | Scheme::Unixs => PeerEndpoint::Unix(PathBuf::from(url.host())),
    };
    PeerAddress { endpoint, is_encrypted: url.is_encrypted() }
}

/// The peer URLs of a member, without invalid ones.
pub(crate) fn peer_urls(member: &Member) -> Vec<Url> {
    member.peer_urls.iter().filter_map(|url| Url::parse(url).ok()).collect()
}
