//! Output formats of `-w`.
//!
//! [`simple`] and [`fields`] have code for each kind of response. [`json`] and protobuf print any message. [`table`]
//! supports four responses. An unsupported format is refused with etcdctl's exit code.

pub(crate) mod endpoints;
mod fields;
mod format;
mod json;
mod simple;
mod table;

pub(crate) use format::{Format, Named, Printer, hex_escaped};

use prost::Message;
use urd_proto::etcdserverpb as pb;

use self::endpoints::{EndpointHash, EndpointStatus, Health};
use self::format::Header;
use crate::failure::Failure;
use crate::output::print;

impl Printer {
    pub(crate) fn get(&self, response: &pb::RangeResponse) -> Result<(), Failure> {
        self.show_keys(response, simple::get, fields::get)
    }

    pub(crate) fn put(&self, response: &pb::PutResponse) -> Result<(), Failure> {
        self.show_keys(response, simple::put, fields::put)
    }

    pub(crate) fn delete(&self, response: &pb::DeleteRangeResponse) -> Result<(), Failure> {
        self.show_keys(response, simple::delete, fields::delete)
    }

    pub(crate) fn txn(&self, response: &pb::TxnResponse) -> Result<(), Failure> {
        self.show_keys(response, simple::txn, fields::txn)
    }

    pub(crate) fn watch(&self, response: &pb::WatchResponse) -> Result<(), Failure> {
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
            Format::Table => Err(unsupported("table")),
        }
    }

    pub(crate) fn lease_grant(&self, response: &pb::LeaseGrantResponse) -> Result<(), Failure> {
        let simple = format!("lease {:016x} granted with TTL({}s)\n", response.id, response.ttl);
        let fields = fields::lease(*self, &response.header, response.id, response.ttl);
        self.show_texts(&response.header, simple, fields, &json::lease_grant(response))
    }

    pub(crate) fn keep_alive(&self, response: &pb::LeaseKeepAliveResponse) -> Result<(), Failure> {
        let simple = format!("lease {:016x} keepalived with TTL({})\n", response.id, response.ttl);
        let fields = fields::lease(*self, &response.header, response.id, response.ttl);
        self.show_texts(&response.header, simple, fields, &json::keep_alive(response))
    }

    pub(crate) fn time_to_live(
        &self,
        response: &pb::LeaseTimeToLiveResponse,
        keys: bool,
    ) -> Result<(), Failure> {
        match self.format {
            Format::Simple => print(simple::time_to_live(response, keys)),
            _ => self.show_texts(
                &response.header,
                String::new(),
                fields::time_to_live(*self, response),
                &json::time_to_live(response),
            ),
        }
    }

    pub(crate) fn leases(&self, response: &pb::LeaseLeasesResponse) -> Result<(), Failure> {
        let fields = fields::leases(*self, response);
        self.show_texts(&response.header, simple::leases(response), fields, &json::leases(response))
    }

    pub(crate) fn member_list(&self, response: &pb::MemberListResponse) -> Result<(), Failure> {
        match self.format {
            Format::Table => print(table::members(response).ruled()),
            Format::Json if self.hex => {
                print(json::hex_members(&response.header, None, &response.members))
            }
            _ => {
                let simple = table::members(response).lines();
                self.show(response, simple, Some(fields::member_list(*self, response)))
            }
        }
    }

    /// Prints the response to a change of the membership. `simple` is the line for simple output, `member` the new member.
    pub(crate) fn membership(
        &self,
        simple: String,
        response: &impl Named,
        member: Option<&pb::Member>,
        members: &[pb::Member],
    ) -> Result<(), Failure> {
        if self.format == Format::Json && self.hex {
            return print(json::hex_members(&response.header(), member, members));
        }
        self.show(response, simple, None)
    }

    pub(crate) fn alarms(&self, response: &pb::AlarmResponse) -> Result<(), Failure> {
        self.show(response, simple::alarms(response), Some(fields::alarms(*self, response)))
    }

    pub(crate) fn health(&self, endpoints: &[Health]) -> Result<(), Failure> {
        match self.format {
            Format::Simple => print(simple::health(endpoints)),
            Format::Fields => print(fields::health(endpoints)),
            Format::Json => print(json::health(endpoints)),
            Format::Table => print(table::health(endpoints).ruled()),
            Format::Protobuf => Err(unsupported("protobuf")),
        }
    }

    pub(crate) fn statuses(&self, endpoints: &[EndpointStatus]) -> Result<(), Failure> {
        match self.format {
            Format::Simple => print(table::statuses(endpoints).lines()),
            Format::Fields => print(fields::statuses(*self, endpoints)),
            Format::Json => print(json::statuses(endpoints)),
            Format::Table => print(table::statuses(endpoints).ruled()),
            Format::Protobuf => Err(unsupported("protobuf")),
        }
    }

    pub(crate) fn hashes(&self, endpoints: &[EndpointHash]) -> Result<(), Failure> {
        match self.format {
            Format::Simple => print(table::hashes(endpoints).lines()),
            Format::Fields => print(fields::hashes(*self, endpoints)),
            Format::Json => print(json::hashes(endpoints)),
            Format::Table => print(table::hashes(endpoints).ruled()),
            Format::Protobuf => Err(unsupported("protobuf")),
        }
    }

    /// Prints a response for which `--write-out=fields` shows only the header.
    pub(crate) fn with_header(&self, simple: String, response: &impl Named) -> Result<(), Failure> {
        self.show(response, simple, Some(fields::header(*self, &response.header())))
    }

    pub(crate) fn role(
        &self,
        name: &str,
        response: &pb::AuthRoleGetResponse,
    ) -> Result<(), Failure> {
        self.show(response, simple::role(name, response), Some(fields::role(*self, response)))
    }

    pub(crate) fn roles(&self, response: &pb::AuthRoleListResponse) -> Result<(), Failure> {
        let simple: String = response.roles.iter().map(|role| format!("{role}\n")).collect();
        self.show(response, simple, Some(fields::roles(*self, response)))
    }

    /// Prints a response that may have many keys, and builds only the text of the chosen format.
    fn show_keys<M: Named>(
        &self,
        response: &M,
        simple: fn(Self, &M) -> Vec<u8>,
        fields: fn(Self, &M) -> String,
    ) -> Result<(), Failure> {
        match self.format {
            Format::Simple => print(simple(*self, response)),
            Format::Fields => print(fields(*self, response)),
            _ => self.show(response, "", None),
        }
    }

    /// Prints a response in the format of `--write-out`. Fails for `table`, and for `fields` if that argument is `None`.
    pub(crate) fn show<M: Named>(
        &self,
        response: &M,
        simple: impl AsRef<[u8]>,
        fields: Option<String>,
    ) -> Result<(), Failure> {
        match self.format {
            Format::Simple => print(simple),
            Format::Fields => print(fields.ok_or_else(|| unsupported("fields"))?),
            Format::Json => print(json::message(response) + "\n"),
            Format::Protobuf => print(response.encode_to_vec()),
            Format::Table => Err(unsupported("table")),
        }
    }

    /// Prints a response about leases. For those, etcdctl has a special JSON form, and prints only the header as protobuf.
    fn show_texts(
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
            Format::Table => Err(unsupported("table")),
        }
    }
}

fn unsupported(format: &str) -> Failure {
    Failure::bad_feature(format!("{format} not supported as output format"))
}
