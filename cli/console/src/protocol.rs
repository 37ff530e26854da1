//! What the server has to know about the calls of its backend.

use serde::de::DeserializeOwned;
use tokio::sync::{mpsc, oneshot};

use crate::call::{Answer, Call, Change, View};

/// A request that has passed the guard. The backend defines this type, so a new call does not change this crate's interface.
pub trait Protocol: Send + 'static {
    /// Something that only reads.
    type View: DeserializeOwned + Send + 'static;
    /// Something that writes. A read-only console refuses all of them.
    type Change: DeserializeOwned + Send + 'static;

    /// The view ends when its sender is dropped. The channel closes when the page leaves it.
    fn watch(view: Self::View, answers: mpsc::Sender<Answer>) -> Self;

    /// The change has to be finished even if the page does not wait.
    fn change(change: Self::Change, answer: oneshot::Sender<Answer>) -> Self;

    /// False if the user has to type a name for this change, and has not.
    fn is_confirmed(change: &Self::Change) -> bool;
}

impl Protocol for Call {
    type View = View;
    type Change = Change;

    fn watch(view: View, answers: mpsc::Sender<Answer>) -> Self {
        Self::Watch(view, answers)
    }

    fn change(change: Change, answer: oneshot::Sender<Answer>) -> Self {
        Self::Change(change, answer)
    }

    fn is_confirmed(change: &Change) -> bool {
        change.is_confirmed()
    }
}
