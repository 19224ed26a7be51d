//! Bounded channels from one executor to another one.

use glommio::channels::shared_channel::{
    self, ConnectedReceiver, ConnectedSender, SharedReceiver, SharedSender,
};
use glommio::{GlommioError, ResourceType};
use tokio::sync::mpsc::{self, error::TrySendError};

use super::choice::Io;

enum Either<U, E> {
    Uring(U),
    Epoll(E),
}

/// Makes a channel with a capacity of `messages` between two executors of the kind `io`. Each end moves to its executor, and is
/// connected there.
pub fn bounded<T: Send + 'static>(io: Io, messages: usize) -> (SendingEnd<T>, ReceivingEnd<T>) {
    match io {
        Io::Uring => {
            let (sender, receiver) = shared_channel::new_bounded(messages);
            (SendingEnd(Either::Uring(sender)), ReceivingEnd(Either::Uring(receiver)))
        }
        Io::Epoll => {
            let (sender, receiver) = mpsc::channel(messages);
            (SendingEnd(Either::Epoll(sender)), ReceivingEnd(Either::Epoll(receiver)))
        }
    }
}

/// The sending end of a channel before it is connected on its executor, where it becomes a [`Sender`].
pub struct SendingEnd<T: Send>(Either<SharedSender<T>, mpsc::Sender<T>>);

impl<T: Send + 'static> SendingEnd<T> {
    /// Connects the sending end on the current executor. May wait until the receiving end connects.
    pub async fn connect(self) -> Sender<T> {
        Sender(match self.0 {
            Either::Uring(end) => Either::Uring(end.connect().await),
            Either::Epoll(end) => Either::Epoll(end),
        })
    }
}

/// The receiving end of a channel before it is connected on its executor, where it becomes a [`Receiver`].
pub struct ReceivingEnd<T: Send>(Either<SharedReceiver<T>, mpsc::Receiver<T>>);

impl<T: Send + 'static> ReceivingEnd<T> {
    /// Connects the receiving end on the current executor. May wait until the sending end connects.
    pub async fn connect(self) -> Receiver<T> {
        Receiver(match self.0 {
            Either::Uring(end) => Either::Uring(end.connect().await),
            Either::Epoll(end) => Either::Epoll(end),
        })
    }
}

/// Sends messages to another executor. They are discarded once the receiver was dropped.
pub struct Sender<T: Send>(Either<ConnectedSender<T>, mpsc::Sender<T>>);

impl<T: Send> Sender<T> {
    /// Sends without waiting. Returns the message if the channel is full.
    pub fn try_send(&self, message: T) -> Result<(), T> {
        match &self.0 {
            Either::Uring(sender) => match sender.try_send(message) {
                Err(GlommioError::WouldBlock(ResourceType::Channel(message))) => Err(message),
                _ => Ok(()),
            },
            Either::Epoll(sender) => match sender.try_send(message) {
                Err(TrySendError::Full(message)) => Err(message),
                _ => Ok(()),
            },
        }
    }

    /// Sends `message`, and waits while the channel is full. Returns false if the receiver was dropped.
    pub async fn send(&self, message: T) -> bool {
        match &self.0 {
            Either::Uring(sender) => sender.send(message).await.is_ok(),
            Either::Epoll(sender) => sender.send(message).await.is_ok(),
        }
    }
}

/// Receives messages in the order in which they were sent.
pub struct Receiver<T: Send>(Either<ConnectedReceiver<T>, mpsc::Receiver<T>>);

impl<T: Send> Receiver<T> {
    /// The next message. `None` once the sender has gone and no message is left.
    pub async fn recv(&mut self) -> Option<T> {
        match &mut self.0 {
            Either::Uring(receiver) => receiver.recv().await,
            Either::Epoll(receiver) => receiver.recv().await,
        }
    }
}
