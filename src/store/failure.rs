//! Why a request has ended without a response: it was refused, or this member's files are damaged.

use urd_base::error::Rejected;
use urd_engine::{Checked, Damage};

/// Lets `?` pass on both kinds of failure within the store. Callers get them apart, from
/// [`separate_damage`].
#[derive(Debug)]
pub(crate) enum RequestFailure<E = Rejected> {
    /// Every member refuses the request in the same way, so this is its outcome.
    Refused(E),
    /// Only this member has failed, so this must never become an outcome.
    Damaged(Box<Damage>),
}

impl<E> From<Box<Damage>> for RequestFailure<E> {
    #[cold]
    fn from(damage: Box<Damage>) -> Self {
        Self::Damaged(damage)
    }
}

impl From<Rejected> for RequestFailure {
    fn from(rejected: Rejected) -> Self {
        Self::Refused(rejected)
    }
}

/// Splits a request's failure: damage of this member's files goes to the outer result, a refusal of
/// the request to the inner one.
#[inline]
pub(crate) fn separate_damage<T, E>(result: Result<T, RequestFailure<E>>) -> Checked<Result<T, E>> {
    match result {
        Ok(value) => Ok(Ok(value)),
        Err(RequestFailure::Refused(refusal)) => Ok(Err(refusal)),
        Err(RequestFailure::Damaged(damage)) => Err(damage),
    }
}
