//! What `tests/fuzz` calls with arbitrary bytes. Nothing here may panic, or allocate by a number from the input.

use bytes::Bytes;

use crate::config::Address;
use crate::wire::{self, Checked, Request};

/// A request without its size, a SASL/PLAIN message, and an address of `--gateways`.
pub fn kafka_requests(data: &[u8]) {
    if let Ok(checked) = Checked::new(Bytes::copy_from_slice(data), 1000) {
        assert!(checked.elements <= data.len());
        let (header, bytes_max) = (checked.header, data.len() + 128 * checked.elements);
        if let Ok(Request::Retired { refusal, .. }) = checked.decode() {
            assert!(header.answer(&refusal, bytes_max).is_ok());
        }
    }
    assert_ne!(wire::plain_password(data), Some(""));
    if let Ok(address) = String::from_utf8_lossy(data).parse::<Address>() {
        assert_eq!(address.to_string().parse(), Ok(address));
    }
}

/// The records of one partition in a Produce request.
pub fn kafka_records(data: &[u8]) {
    crate::records::fuzz(data);
}

#[cfg(test)]
mod tests {
    include!("../../../tests/fuzz/replay.rs");

    #[test]
    fn corpus_is_read_without_a_panic() {
        replay("kafka_requests", super::kafka_requests);
        replay("kafka_records", super::kafka_records);
    }
}
