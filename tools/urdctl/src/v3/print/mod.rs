//! Output formats of `-w`.
//!
//! [`simple`] and [`fields`] have code for each kind of response. [`json`] and protobuf print any
//! message. [`table`] supports five responses. An unsupported format is refused with etcdctl's exit
//! code.

pub(crate) mod endpoints;
mod fields;
mod format;
mod json;
mod progress;
mod simple;
mod table;

pub(crate) use format::{Format, NamedResponse, Printer, hex_escaped};

use prost::Message;
use urd_base::ids::LeaseId;
use urd_proto::etcdserverpb as pb;
use urd_proto::urdpb::MemberProgress;

use self::endpoints::{EndpointHash, EndpointStatus, Health};
use self::format::Header;
use crate::failure::Failure;
use crate::output::print;

impl Printer {
    pub(crate) fn print_range(&self, response: &pb::RangeResponse) -> Result<(), Failure> {
        if self.format == Format::Json {
            return json::print_range(response);
        }
        self.print_key_response(response, simple::get, fields::get)
    }

    pub(crate) fn print_put(&self, response: &pb::PutResponse) -> Result<(), Failure> {
        self.print_key_response(response, simple::put, fields::put)
    }

    pub(crate) fn print_delete(&self, response: &pb::DeleteRangeResponse) -> Result<(), Failure> {
        self.print_key_response(response, simple::delete, fields::delete)
    }

    pub(crate) fn print_txn(&self, response: &pb::TxnResponse) -> Result<(), Failure> {
        self.print_key_response(response, simple::txn, fields::txn)
    }

    pub(crate) fn print_watch(&self, response: &pb::WatchResponse) -> Result<(), Failure> {
        match self.format {
            Format::Simple => print(simple::watch(*self, response)),
            Format::Fields => print(fields::watch(*self, response)),
            Format::Json => print(json::watch(response)),
            Format::Protobuf => {
                // Copy only the fields of a watch response that etcdctl prints.
                let response = pb::WatchResponse {
                    header: response.header,
                    created: response.created,
                    canceled: response.canceled,
                    compact_revision: response.compact_revision,
                    events: response.events.clone(),
                    ..Default::default()
                };
                print(response.encode_to_vec())
            }
            Format::Table => Err(unsupported_format("table")),
        }
    }

    pub(crate) fn print_lease_grant(
        &self,
        response: &pb::LeaseGrantResponse,
    ) -> Result<(), Failure> {
        let simple =
            format!("lease {:016x} granted with TTL({}s)\n", LeaseId(response.id), response.ttl);
        let fields = fields::lease_lines(*self, &response.header, response.id, response.ttl);
        self.print_lease_response(&response.header, simple, fields, &json::lease_grant(response))
    }

    pub(crate) fn print_keep_alive(
        &self,
        response: &pb::LeaseKeepAliveResponse,
    ) -> Result<(), Failure> {
        let simple =
            format!("lease {:016x} keepalived with TTL({})\n", LeaseId(response.id), response.ttl);
        let fields = fields::lease_lines(*self, &response.header, response.id, response.ttl);
        self.print_lease_response(&response.header, simple, fields, &json::keep_alive(response))
    }

    pub(crate) fn print_time_to_live(
        &self,
        response: &pb::LeaseTimeToLiveResponse,
        shows_keys: bool,
    ) -> Result<(), Failure> {
        match self.format {
            Format::Simple => print(simple::time_to_live(response, shows_keys)),
            _ => self.print_lease_response(
                &response.header,
                String::new(),
                fields::time_to_live(*self, response),
                &json::time_to_live(response),
            ),
        }
    }

    pub(crate) fn print_leases(&self, response: &pb::LeaseLeasesResponse) -> Result<(), Failure> {
        let fields = fields::leases(*self, response);
        self.print_lease_response(
            &response.header,
            simple::leases(response),
            fields,
            &json::leases(response),
        )
    }

    pub(crate) fn print_member_list(
        &self,
        response: &pb::MemberListResponse,
    ) -> Result<(), Failure> {
        match self.format {
            Format::Table => print(table::members(response).with_borders()),
            Format::Json if self.hex => {
                print(json::hex_members(&response.header, None, &response.members))
            }
            _ => {
                let simple = table::members(response).comma_separated();
                self.print_response(response, simple, Some(fields::member_list(*self, response)))
            }
        }
    }

    pub(crate) fn print_member_change(
        &self,
        simple: String,
        response: &impl NamedResponse,
        added_member: Option<&pb::Member>,
        members: &[pb::Member],
    ) -> Result<(), Failure> {
        if self.format == Format::Json && self.hex {
            return print(json::hex_members(&response.header(), added_member, members));
        }
        self.print_response(response, simple, None)
    }

    pub(crate) fn print_alarms(&self, response: &pb::AlarmResponse) -> Result<(), Failure> {
        self.print_response(
            response,
            simple::alarms(response),
            Some(fields::alarms(*self, response)),
        )
    }

    pub(crate) fn print_health(&self, endpoints: &[Health]) -> Result<(), Failure> {
        match self.format {
            Format::Simple => print(simple::health(endpoints)),
            Format::Fields => print(fields::health(endpoints)),
            Format::Json => print(json::health(endpoints)),
            Format::Table => print(table::health(endpoints).with_borders()),
            Format::Protobuf => Err(unsupported_format("protobuf")),
        }
    }

    pub(crate) fn print_statuses(&self, endpoints: &[EndpointStatus]) -> Result<(), Failure> {
        match self.format {
            Format::Simple => print(table::statuses(endpoints).comma_separated()),
            Format::Fields => print(fields::statuses(*self, endpoints)),
            Format::Json => print(json::statuses(endpoints)),
            Format::Table => print(table::statuses(endpoints).with_borders()),
            Format::Protobuf => Err(unsupported_format("protobuf")),
        }
    }

    pub(crate) fn print_hashes(&self, endpoints: &[EndpointHash]) -> Result<(), Failure> {
        match self.format {
            Format::Simple => print(table::hashes(endpoints).comma_separated()),
            Format::Fields => print(fields::hashes(*self, endpoints)),
            Format::Json => print(json::hashes(endpoints)),
            Format::Table => print(table::hashes(endpoints).with_borders()),
            Format::Protobuf => Err(unsupported_format("protobuf")),
        }
    }

    pub(crate) fn print_progress(&self, members: &[MemberProgress]) -> Result<(), Failure> {
        match self.format {
            Format::Simple => print(progress::table(members).comma_separated()),
            Format::Table => print(progress::table(members).with_borders()),
            Format::Json => print(progress::json(members)),
            Format::Fields => Err(unsupported_format("fields")),
            Format::Protobuf => Err(unsupported_format("protobuf")),
        }
    }

    pub(crate) fn print_confirmation(
        &self,
        simple: String,
        response: &impl NamedResponse,
    ) -> Result<(), Failure> {
        self.print_response(response, simple, Some(fields::header_lines(*self, &response.header())))
    }

    pub(crate) fn print_role(
        &self,
        name: &str,
        response: &pb::AuthRoleGetResponse,
    ) -> Result<(), Failure> {
        self.print_response(
            response,
            simple::role(name, response),
            Some(fields::role(*self, response)),
        )
    }

    pub(crate) fn print_roles(&self, response: &pb::AuthRoleListResponse) -> Result<(), Failure> {
        let simple: String = response.roles.iter().map(|role| format!("{role}\n")).collect();
        self.print_response(response, simple, Some(fields::roles(*self, response)))
    }

    /// Prints a response that may have many keys, and builds only the text of the chosen format.
    fn print_key_response<M: NamedResponse>(
        &self,
        response: &M,
        simple: fn(Self, &M) -> Vec<u8>,
        fields: fn(Self, &M) -> String,
    ) -> Result<(), Failure> {
        match self.format {
            Format::Simple => print(simple(*self, response)),
            Format::Fields => print(fields(*self, response)),
            // The other formats need neither text.
            _ => self.print_response(response, "", None),
        }
    }

    /// Prints a response in the format of `--write-out`. `simple` and `fields` are its texts in
    /// those two formats. Fails for `table`, and for `fields` if that text is `None`.
    pub(crate) fn print_response<M: NamedResponse>(
        &self,
        response: &M,
        simple: impl AsRef<[u8]>,
        fields: Option<String>,
    ) -> Result<(), Failure> {
        match self.format {
            Format::Simple => print(simple),
            Format::Fields => print(fields.ok_or_else(|| unsupported_format("fields"))?),
            Format::Json => print(json::message(response) + "\n"),
            Format::Protobuf => print(response.encode_to_vec()),
            Format::Table => Err(unsupported_format("table")),
        }
    }

    /// Prints a response about leases. For those, etcdctl has a special JSON form, and prints only
    /// the header as protobuf.
    fn print_lease_response(
        &self,
        header: &Header,
        simple: String,
        fields: String,
        json: &str,
    ) -> Result<(), Failure> {
        match self.format {
            Format::Simple => print(simple),
            Format::Fields => print(fields),
            Format::Json => print(json),
            Format::Protobuf => print(header.unwrap_or_default().encode_to_vec()),
            Format::Table => Err(unsupported_format("table")),
        }
    }
}

fn unsupported_format(format: &str) -> Failure {
    Failure::bad_flag_value(format!("{format} not supported as output format"))
}
