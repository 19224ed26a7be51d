//! Finds out which process runs at a member's recorded address.

use urd_base::ids::MemberId;
use urd_base::limits;

use super::address::PeerAddress;
use super::frame::{ConnectionPurpose, Hello};
use super::handshake::{ConnectionEnd, Greeting};
use super::occupant::ProcessId;
use super::shared::TransportState;

impl TransportState {
    /// The process that responds as `member` at one of `addresses`.
    ///
    /// This member asks as a non-member, because the admission of a member would make the other
    /// side ask in return.
    pub(super) async fn process_at(
        &self,
        member: MemberId,
        addresses: &[PeerAddress],
    ) -> Result<ProcessId, ConnectionEnd> {
        let hello = Hello { from: MemberId(0), ..self.hello(member, ConnectionPurpose::Request) };
        let (_, welcome) = self.dialler().greet_as_non_member(addresses, hello).await?;
        Ok(welcome.process)
    }

    pub(super) async fn is_own_address(&self, addresses: &[PeerAddress]) -> Option<bool> {
        Some(self.process_at(self.options.member, addresses).await.ok()? == self.process)
    }

    /// Sends this process's identity to any other process at its recorded address, for that one's
    /// [vote floor](super::vote_floor). Ends when this process responds there itself.
    pub(super) async fn introduce_to_original(&self) {
        let hello = self.hello(self.options.member, ConnectionPurpose::Request);
        let greeting = Greeting { hello, introduction: &|| self.introduction() };
        loop {
            self.host.sleep(limits::PEER_RETRY_MAX).await;
            let addresses = self.unconfirmed_addresses.borrow().clone().unwrap_or_default();
            match self.is_own_address(&addresses).await {
                Some(true) => break,
                Some(false) => {
                    let attempts = addresses.iter().map(|it| self.dialler().greet(it, greeting));
                    self.dialler().first_success(attempts).await.ok();
                }
                None => {}
            }
        }
        self.unconfirmed_addresses.take();
    }
}
