//! Why bytes from a peer or from the disk are refused.

/// Bytes that are not the message they should be.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// Not protobuf, or cut short.
    #[error("not an encoded message: {0}")]
    Malformed(#[from] prost::DecodeError),
    /// A field that must be there is not.
    #[error("{0} is missing")]
    Missing(&'static str),
    /// A field has a value that is not allowed.
    #[error("{0} is out of range")]
    OutOfRange(&'static str),
    /// A log entry that is not what its leader sent (S3).
    #[error("the checksum of entry {term}.{index} does not match its content")]
    Corrupt {
        /// Its term, if that is what was sent.
        term: u64,
        /// Its index, if that is what was sent.
        index: u64,
    },
}
