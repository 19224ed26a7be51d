//! Alarms: `NOSPACE` or `CORRUPT` for a member, until a client or a member disarms it.
//!
//! They are raised and disarmed through the log, so every member rejects the same requests from the
//! same entry on: `NOSPACE` rejects requests that make the data grow, `CORRUPT` all that change
//! keys or leases. Reads are always allowed. An entry that expires leases is applied too, but the
//! leader proposes none once it has applied `CORRUPT`.

use std::sync::Arc;

use urd_base::error::Rejected;
use urd_base::ids::Revision;
use urd_engine::{Checked, Engine, EngineReader};
use urd_proto::etcdserverpb::alarm_request::AlarmAction;
use urd_proto::etcdserverpb::{AlarmMember, AlarmRequest, AlarmResponse, AlarmType};

use super::command::Command;
use super::encoding::header;
use super::keys;
use super::table_scan::TableScan;

/// The raised alarms, cached from the table `alarm`. Probes and metrics read them, and must not
/// wait for the disk.
#[derive(Clone, Debug, Default)]
pub(super) struct RaisedAlarms(Arc<[AlarmMember]>);

impl RaisedAlarms {
    pub(super) fn read(reader: &EngineReader) -> Checked<Self> {
        let records = TableScan::new(reader, &keys::alarm(0, 0), keys::parse_alarm_key)?;
        Ok(Self(records.keys().collect::<Checked<_>>()?))
    }

    /// The alarms of a kind; of all kinds for [`AlarmType::None`].
    pub(super) fn of_kind(&self, kind: AlarmType) -> Vec<AlarmMember> {
        let raised = self.0.iter().copied();
        raised.filter(|alarm| kind == AlarmType::None || kind == alarm.alarm()).collect()
    }

    pub(super) fn all(&self) -> &[AlarmMember] {
        &self.0
    }

    pub(super) fn has(&self, kind: AlarmType) -> bool {
        self.0.iter().any(|alarm| alarm.alarm() == kind)
    }

    /// The error for `command` if a raised `NOSPACE` or `CORRUPT` alarm forbids it.
    pub(super) fn rejection_of(&self, command: &Command) -> Option<Rejected> {
        if command.rules().is_blocked_by_corruption && self.has(AlarmType::Corrupt) {
            return Some(Rejected::Corrupt);
        }
        if self.has(AlarmType::Nospace) && command.rules().growth.is_possible() {
            return Some(Rejected::NoSpace);
        }
        None
    }
}

/// Lists, raises or disarms alarms, and responds with those that it has listed, raised or disarmed.
/// Raising the kind `None`, or disarming an alarm that is not raised, does nothing.
pub(super) fn apply(
    engine: &mut Engine,
    revision: Revision,
    request: &AlarmRequest,
) -> Checked<AlarmResponse> {
    let alarm = AlarmMember { member_id: request.member_id, alarm: request.alarm };
    let key = keys::alarm(alarm.alarm, alarm.member_id);
    let has_alarm_type = alarm.alarm() != AlarmType::None;
    let alarms = match request.action() {
        AlarmAction::Get => RaisedAlarms::read(engine)?.of_kind(request.alarm()),
        AlarmAction::Activate if has_alarm_type => {
            engine.insert(&key, b"")?;
            vec![alarm]
        }
        AlarmAction::Deactivate if engine.remove(&key)? => {
            vec![alarm]
        }
        AlarmAction::Activate | AlarmAction::Deactivate => Vec::new(),
    };
    Ok(AlarmResponse { header: header(revision), alarms })
}
