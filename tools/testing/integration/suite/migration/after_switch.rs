//! After the switch: the leases and watchers that are left at etcd, and etcd's alarms.

use std::time::Duration;

use prost::Message;
use tokio::time::sleep;
use urd_proto::etcdserverpb::alarm_request::AlarmAction;
use urd_proto::etcdserverpb::{self as pb, AlarmType};

use super::forwarder::Forwarder;
use super::load::open_watch;
use super::pair::{follower_of, migrate, until, wait_for_status, wait_until_ready};
use crate::harness::{Client, Program, Server, get_request, only_urd, put_request};

/// Seconds. The holder renews 25 times as often, so that a busy machine does not end its lease.
const TTL: u64 = 5;
const STOPPED: &str = "etcdserver: corrupt cluster";

/// Grants a lease with a key that has the lease's id as its name.
async fn grant(client: &mut Client, id: i64, ttl: u64) {
    client.lease_grant(pb::LeaseGrantRequest { id, ttl: ttl as i64 }).await.expect("grant");
    let put = pb::PutRequest { lease: id, ..put_request(&id.to_string(), b"") };
    client.put(put).await.expect("put");
}

async fn renew_for_ever(mut client: Client, id: i64) {
    loop {
        let path = "/etcdserverpb.Lease/LeaseKeepAlive";
        let request = pb::LeaseKeepAliveRequest { id };
        let renewed = client.first::<_, pb::LeaseKeepAliveResponse>(path, request).await;
        assert!(renewed.expect("renew").ttl > 0);
        sleep(Duration::from_millis(200)).await;
    }
}

async fn has_key(urd: &Server, key: &str) -> bool {
    let found = Client::connect(&urd.endpoint()).await.range(get_request(key)).await;
    !found.expect("range").kvs.is_empty()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn a_lease_lives_as_long_as_etcd_may_renew_it() {
    if only_urd("etcd takes over from nobody") {
        return;
    }
    let mut etcd = Server::start_fresh(Program::Etcd);
    let link = Forwarder::to(etcd.endpoint()).await;
    let mut urd = follower_of(&link.endpoint).start();
    wait_until_ready(&urd).await;
    let mut old = Client::connect(&etcd.endpoint()).await;
    grant(&mut old, 1, TTL).await;
    let staying = tokio::spawn(renew_for_ever(old.clone(), 1));
    grant(&mut old, 2, TTL).await;
    let dying = tokio::spawn(renew_for_ever(old.clone(), 2));
    grant(&mut old, 3, 600).await;
    let create = pb::WatchCreateRequest { key: "1".into(), ..Default::default() };
    let (_requests, mut events) = open_watch(&mut old, create).await.expect("watch");
    events.message().await.expect("the watch is created");
    let finished = migrate(&urd, &["finish"]).await.expect("finish");
    assert!(finished.contains("held until they expire at etcd: 3"), "{finished}");
    dying.abort();

    until("lease 2 has expired", async || !has_key(&urd, "2").await).await;
    assert!(has_key(&urd, "1").await);
    let mut new = Client::connect(&urd.endpoint()).await;
    let times = new.lease_time_to_live(pb::LeaseTimeToLiveRequest { id: 1, keys: false }).await;
    assert!(times.expect("a TTL").ttl > 0);
    let refused = new.lease_revoke(pb::LeaseRevokeRequest { id: 1 }).await.unwrap_err();
    assert!(refused.message().contains("may be in use at etcd"), "{refused}");
    new.lease_revoke(pb::LeaseRevokeRequest { id: 3 }).await.expect("nobody renews it at etcd");
    let renewed = "renewed at etcd: 1 (0000000000000001)";
    let ended = "still renew: 1 (0000000000000003)";
    wait_for_status(&urd, &[renewed, ended, "which get no events: 1;"]).await;
    let refused = migrate(&urd, &["release"]).await.unwrap_err();
    assert!(refused.contains("etcd still responds"), "{refused}");

    // The holder reaches etcd, and a restarted Urd does not.
    link.cut();
    urd.kill();
    urd.restart();
    wait_until_ready(&urd).await;
    grant(&mut Client::connect(&urd.endpoint()).await, 4, TTL + 1).await;
    wait_for_status(&urd, &[&link.endpoint, "is declared stopped: 1"]).await;
    until("a lease of Urd has expired", async || !has_key(&urd, "4").await).await;
    assert!(has_key(&urd, "1").await && !staying.is_finished());

    staying.abort();
    etcd.kill();
    migrate(&urd, &["release"]).await.expect("release");
    until("lease 1 has expired", async || !has_key(&urd, "1").await).await;
    assert_eq!(migrate(&urd, &["status"]).await.expect("a status").lines().count(), 1);
}

async fn change_alarm(client: &mut Client, action: AlarmAction, alarm: AlarmType, member_id: u64) {
    let request = pb::AlarmRequest { action: action.into(), member_id, alarm: alarm.into() };
    client.alarm(request).await.expect("change an alarm");
}

/// etcd 3.4 and 3.5 accept deletions under `NOSPACE`, so a deletion shows which alarm they obey.
async fn is_stopped(client: &mut Client) -> bool {
    let request = pb::DeleteRangeRequest { key: "none".into(), ..Default::default() };
    client.delete_range(request).await.is_err_and(|status| status.message() == STOPPED)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn nospace_does_not_let_etcd_write_again() {
    if only_urd("etcd takes over from nobody") {
        return;
    }
    let etcd = Server::start_fresh(Program::Etcd);
    let mut old = Client::connect(&etcd.endpoint()).await;
    old.put(put_request("a", b"1")).await.expect("put");
    change_alarm(&mut old, AlarmAction::Activate, AlarmType::Nospace, 1).await;
    let urd = follower_of(&etcd.endpoint()).start();
    wait_until_ready(&urd).await;
    migrate(&urd, &["finish"]).await.expect("a full etcd can be left");
    for action in [AlarmAction::Deactivate, AlarmAction::Activate, AlarmAction::Deactivate] {
        change_alarm(&mut old, action, AlarmType::Nospace, 1).await;
        assert!(is_stopped(&mut old).await, "after {action:?}");
    }

    let raised = old.alarm(pb::AlarmRequest::default()).await.expect("list the alarms").alarms;
    let id = raised[0].member_id;
    change_alarm(&mut old, AlarmAction::Deactivate, AlarmType::Nospace, id).await;
    until("Urd has stopped etcd again", async || is_stopped(&mut old).await).await;

    // An interrupted switch can leave a second `NOSPACE`.
    change_alarm(&mut old, AlarmAction::Activate, AlarmType::Nospace, id + 1).await;
    change_alarm(&mut old, AlarmAction::Deactivate, AlarmType::Corrupt, id).await;
    until("Urd has stopped etcd once more", async || is_stopped(&mut old).await).await;
    change_alarm(&mut old, AlarmAction::Activate, AlarmType::Corrupt, id).await;
    for alarm in [AlarmType::Nospace, AlarmType::Corrupt] {
        change_alarm(&mut old, AlarmAction::Deactivate, alarm, id + 1).await;
    }

    for alarm in [AlarmType::Nospace, AlarmType::Corrupt] {
        change_alarm(&mut old, AlarmAction::Deactivate, alarm, id).await;
    }
    wait_for_status(&urd, &["WARNING: etcd takes writes again"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn a_switch_reports_a_write_after_a_manual_disarm() {
    if only_urd("etcd takes over from nobody") {
        return;
    }
    let etcd = Server::start_fresh(Program::Etcd);
    let mut old = Client::connect(&etcd.endpoint()).await;
    old.put(put_request("a", b"1")).await.expect("put");
    let link = Forwarder::to(etcd.endpoint()).await;
    let urd = follower_of(&link.endpoint).start();
    wait_until_ready(&urd).await;
    let finished = pb::AlarmRequest { member_id: 0x7377 << 48, ..Default::default() };
    let interference = link.before(finished.encode_to_vec(), async {
        let raised = old.alarm(pb::AlarmRequest::default()).await.expect("list the alarms").alarms;
        // Disarming `NOSPACE` is enough for etcd 3.4, which then ignores the next `CORRUPT` too.
        for alarm in [AlarmType::Nospace, AlarmType::Corrupt] {
            if is_stopped(&mut old).await {
                change_alarm(&mut old, AlarmAction::Deactivate, alarm, raised[0].member_id).await;
            }
        }
        old.put(put_request("late", b"1")).await.expect("put");
    });
    let ((), outcome) = tokio::join!(interference, migrate(&urd, &["finish"]));
    let printed = outcome.expect_err("a write is lost");
    assert!(printed.contains("--from-revision 3"), "{printed}");
    until("Urd has stopped etcd again", async || is_stopped(&mut old).await).await;
}
