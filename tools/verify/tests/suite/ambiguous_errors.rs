//! The tools' client and the server agree on the errors after which a write may have been applied.

use urd_base::error::Unavailable;
use urd_rpc::status::Status;
use urd_tools::grpc::status::{Code, leaves_outcome_open};

#[test]
fn client_and_server_agree_on_errors_with_an_open_outcome() {
    for reason in [
        Unavailable::NoLeader,
        Unavailable::LeaderChanged,
        Unavailable::TimedOut,
        Unavailable::LeaderFailed,
        Unavailable::TransferTimedOut,
        Unavailable::TooManyRequests,
        Unavailable::NoSpace,
        Unavailable::DiskFull,
        Unavailable::NotEnoughStarted,
        Unavailable::Unhealthy,
        Unavailable::LearnerNotReady,
        Unavailable::Learner,
        Unavailable::Stopped,
    ] {
        let Status { code, message } = reason.into();
        let is_open = leaves_outcome_open(Code(code as u32), &message);
        assert_eq!(is_open, reason.leaves_outcome_open(), "{message}");
    }
}
