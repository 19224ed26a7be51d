//! `--auto-rejoin`: a member that starts with an empty directory replaces its former self.
//!
//! It asks the leader, which removes the former member and adds a learner with the same peer URLs. The learner promotes itself.
//! The request needs no membership. So the leader must have the flag too, and it adds no address that the cluster did not have.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeSet;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message as _;
use tokio::sync::{Mutex, oneshot};
use urd_base::identity::added_member_id;
use urd_base::ids::MemberId;
use urd_base::url::{self, Url};
use urd_base::version::Feature;
use urd_client::tls::Identity;
use urd_config::Config;
use urd_member::peer_request::Kind;
use urd_proto::etcdserverpb::{Member, MemberRemoveRequest};
use urd_store::command::{BatchBuilder, Command, MemberAdd};
use urd_store::members::is_started;

use crate::api::node::{Log, State, Tasks};
use crate::peer::Transport;
use crate::rpc::reply::callback;
use crate::server::error::RunError;
use crate::server::shard::Shard;
use crate::server::start::discovery;
use crate::server::start::member_list::{self, MemberList};
use crate::system::stop::Stop;

const RETRY: Duration = Duration::from_millis(500);
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// Finds the member whose peer URLs are `urls`.
fn with_urls<'a>(
    mut members: impl Iterator<Item = &'a Member>,
    urls: &[Url],
) -> Option<&'a Member> {
    members.find(|member| url::are_equivalent(&member_list::peer_urls(member), urls))
}

/// At a start without data, asks the leader to replace this member's former membership, found by name and peer URLs, by a new
/// one. Returns the member list and the new id, or `None` if there is no such membership or no response. `first` is the id that
/// this member would have as an initial member of a new cluster.
///
/// # Errors
/// A signal has ended the wait for the leader's consent.
pub fn ask(
    config: &Config,
    first: MemberId,
    certificate: &Arc<Identity>,
    stop: &Stop,
) -> Result<Option<(MemberList, MemberId)>, RunError> {
    let Ok(mut list) = discovery::members(config, certificate, stop) else { return Ok(None) };
    let (urls, mut warn_at) = (&config.initial_advertise_peer_urls, Instant::now());
    let own =
        Member { name: config.name.clone(), peer_ur_ls: url::texts(urls), ..Member::default() };
    loop {
        match with_urls(list.members.iter(), urls) {
            Some(known) if member_list::has_run(known) && known.name == config.name => {}
            Some(known) if !is_started(known) && known.id != first.0 => {
                let id = MemberId(known.id);
                return Ok(Some((list, id)));
            }
            _ => return Ok(None),
        }
        let addresses = list.members.iter().flat_map(member_list::peer_urls);
        let others = addresses.filter(|it| !urls.contains(it));
        let addresses = others.map(|url| member_list::address(&url)).collect();
        let request = (Kind::Rejoin, own.encode_to_vec().into());
        match discovery::ask_each(addresses, request, certificate, stop)? {
            Ok(new) => list = new,
            Err(reasons) => {
                if Instant::now() >= warn_at {
                    warn_at = Instant::now() + WARNING_INTERVAL;
                    tracing::warn!("--auto-rejoin cannot replace the former member yet: {reasons}");
                }
                stop.retry(RETRY, || None::<()>)?;
            }
        }
    }
}

/// The leader's side of `--auto-rejoin`: replaces a member that has lost its data with a learner that has the same peer URLs.
pub struct Rejoins {
    shard: Rc<Shard>,
    pub transport: OnceCell<Weak<Transport>>,
    /// The peer URLs of members that this leader has removed for a rejoin, and not added again yet.
    removed: RefCell<BTreeSet<Vec<String>>>,
    turn: Mutex<()>,
}

impl Rejoins {
    pub fn new(shard: &Rc<Shard>) -> Self {
        let (transport, removed, turn) = Default::default();
        Self { shard: Rc::clone(shard), transport, removed, turn }
    }

    /// Handles the rejoin request of a member that has lost its data: replaces that member with a learner. Returns the new member
    /// list, or the reason for refusing the request.
    pub async fn respond(self: Rc<Self>, body: Bytes) -> Result<Bytes, String> {
        let _turn = self.turn.try_lock().map_err(|_| "it replaces a member now")?;
        let new = Member::decode(body).map_err(|error| error.to_string())?;
        let urls = member_list::peer_urls(&new);
        let (view, state) = (self.shard.published().view.clone(), self.shard.state());
        let mut peer_urls = url::texts(&urls);
        peer_urls.sort_unstable();
        let former = with_urls(view.members().iter(), &urls);
        if let Some(former) = former.filter(|former| is_started(former)) {
            self.check(former, &new.name)?;
            tracing::warn!(member = %MemberId(former.id), new.name, "replacing a member that has lost its data");
            self.removed.borrow_mut().insert(peer_urls.clone());
            self.change(&Command::MemberRemove(MemberRemoveRequest { id: former.id })).await?;
        }
        if former.is_none_or(is_started) {
            if !self.removed.borrow().contains(&peer_urls) {
                return Err("no member has these peer URLs: add it with `member add`".to_owned());
            }
            self.change(&Command::MemberAdd(MemberAdd {
                id: added_member_id(&peer_urls, self.shard.unix_seconds()).0,
                peer_urls: peer_urls.clone(),
                is_learner: true,
                learners_max: view.members().len() as u64,
                auto_promotes: true,
                ..MemberAdd::default()
            }))
            .await?;
        }
        self.removed.borrow_mut().remove(&peer_urls);
        Ok(member_list::response(state.identity.cluster, self.shard.published().view.members()))
    }

    fn check(&self, former: &Member, name: &str) -> Result<(), String> {
        let (published, own) = (self.shard.published(), self.shard.state().identity.member);
        let transport = self.transport.get().and_then(Weak::upgrade).ok_or("it is stopping")?;
        let (members, id) = (published.view.members(), MemberId(former.id));
        let voters = members.conf().0;
        let is_up = |it: &&MemberId| **it == own || transport.connected_since(**it).is_some();
        let refusal = if published.leader != Some(own) {
            "it does not lead".to_owned()
        } else if former.name != name {
            format!("the member with these peer URLs has the name {}", former.name)
        } else if id == own || transport.answers(id) {
            format!("the former member {id} still answers")
        } else if voters.iter().filter(is_up).count() <= voters.len() / 2 {
            "too few other members are connected".to_owned()
        } else if !members.version().has(Feature::AutoPromotion) {
            "the cluster version is too low: use `member remove` and `member add`".to_owned()
        } else {
            return Ok(());
        };
        Err(refusal)
    }

    async fn change(&self, change: &Command) -> Result<(), String> {
        let (mut batch, (sender, response)) = (BatchBuilder::default(), oneshot::channel());
        batch.append_command(change);
        self.shard.reconfigure(batch.finish(), callback(move |it| drop(sender.send(it))));
        let response = response.await.map_err(|_| "it is stopping")?;
        response.map(drop).map_err(|status| status.message.to_string())
    }
}
