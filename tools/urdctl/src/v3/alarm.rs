//! `alarm list` and `alarm disarm`.

use clap::Subcommand;
use urd_proto::etcdserverpb as pb;
use urd_proto::etcdserverpb::alarm_request::AlarmAction;

use super::arguments::refuse_arguments;
use super::client::Client;
use super::global::Global;
use super::methods::{ALARM_CHANGE, ALARM_LIST};
use crate::failure::Failure;
use crate::options::NoArguments;

#[derive(Debug, Subcommand)]
pub(crate) enum AlarmCommand {
    /// Disarm all alarms
    Disarm(NoArguments),
    /// List all alarms
    List(NoArguments),
}

pub(crate) async fn run(global: &Global, command: AlarmCommand) -> Result<(), Failure> {
    let (verb, no_arguments) = match &command {
        AlarmCommand::Disarm(no_arguments) => ("disarm", no_arguments),
        AlarmCommand::List(no_arguments) => ("list", no_arguments),
    };
    refuse_arguments(no_arguments, &format!("alarm {verb} command accepts no arguments"))?;
    let printer = global.printer()?;
    let client = Client::new(global)?;
    let alarms = list_alarms(&client).await?;
    if matches!(command, AlarmCommand::List(_)) {
        return printer.print_alarms(&alarms);
    }
    let mut disarmed = pb::AlarmResponse::default();
    for alarm in &alarms.alarms {
        let request = pb::AlarmRequest {
            action: AlarmAction::Deactivate.into(),
            member_id: alarm.member_id,
            alarm: alarm.alarm,
        };
        disarmed.alarms.extend(client.call(&ALARM_CHANGE, &request).await?.alarms);
    }
    printer.print_alarms(&disarmed)
}

pub(super) async fn list_alarms(client: &Client) -> Result<pb::AlarmResponse, Failure> {
    let request = pb::AlarmRequest { action: AlarmAction::Get.into(), ..Default::default() };
    client.call(&ALARM_LIST, &request).await
}
